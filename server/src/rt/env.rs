//! The environment of one core: clock, random numbers, tasks, files and messages.

use std::ffi::CString;
use std::fs;
use std::future::Future;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos, OpenMode, TaskClass};
use coronet_net::report::MachineStatus;
use io_uring::{opcode, squeue, types};

use super::coop::{coop, spawn_detached};
use super::core::{Core, Envelope};
use super::dial::dial;
use super::file::RtFile;
use super::log::log_line;
use super::op::{Op, OpResources};
use super::timers::Sleep;
use crate::node::{CoreId, CoreMessage, NodeEnv};

const WORKING_DIR: types::Fd = types::Fd(libc::AT_FDCWD);
/// Permissions of new files and directories, before the umask.
const FILE_MODE: u32 = 0o640;
const DIR_MODE: u32 = 0o750;
/// Longest wait for the writes of a killed process. Linux gives up on a request to a disk after
/// 30 s by default, then resets the disk.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Clones share the core.
#[derive(Clone)]
pub struct RtEnv {
    pub(super) core: Rc<Core>,
}

impl RtEnv {
    /// Runs an operation on one or two paths.
    #[allow(unsafe_code)]
    async fn run_path_op(
        &self,
        paths: [Option<&Path>; 2],
        returns_fd: bool,
        entry: impl FnOnce([*const libc::c_char; 2]) -> squeue::Entry,
    ) -> io::Result<u32> {
        let mut resources = OpResources { returns_fd, ..OpResources::default() };
        for (slot, path) in resources.paths.iter_mut().zip(paths) {
            *slot = path.map(|path| CString::new(path.as_os_str().as_bytes())).transpose()?;
        }
        let pointers = [0, 1]
            .map(|at| resources.paths[at].as_ref().map_or(std::ptr::null(), |path| path.as_ptr()));
        // SAFETY: the pointers are into the strings that `resources` owns.
        let op = unsafe { Op::submit(&self.core.ring, entry(pointers), resources) };
        op.await.0
    }

    #[allow(unsafe_code)]
    async fn open_with(&self, path: &Path, flags: i32) -> io::Result<RtFile> {
        let fd = self
            .run_path_op([Some(path), None], true, |[path, _]| {
                opcode::OpenAt::new(WORKING_DIR, path)
                    .flags(flags | libc::O_CLOEXEC)
                    .mode(FILE_MODE)
                    .build()
            })
            .await?;
        // SAFETY: a new descriptor that nothing else owns.
        let fd = unsafe { OwnedFd::from_raw_fd(fd as i32) };
        Ok(RtFile::new(Rc::clone(&self.core.ring), fd, flags & libc::O_DIRECT != 0))
    }

    /// Waits until no other open file can change this one.
    async fn lock_file(&self, file: &RtFile) -> io::Result<()> {
        let deadline = self.now().after(LOCK_TIMEOUT);
        while !file.try_lock()? {
            if self.now() >= deadline {
                let what = "a killed process still writes to it after 60 s: check whether \
                 the disk hangs";
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, what));
            }
            self.sleep(LOCK_RETRY_INTERVAL).await;
        }
        Ok(())
    }

    async fn make_dir(&self, path: &Path) -> io::Result<()> {
        self.run_path_op([Some(path), None], false, |[path, _]| {
            opcode::MkDirAt::new(WORKING_DIR, path).mode(DIR_MODE).build()
        })
        .await
        .map(drop)
    }

    async fn unlink(&self, path: &Path, flags: i32) -> io::Result<()> {
        self.run_path_op([Some(path), None], false, |[path, _]| {
            opcode::UnlinkAt::new(WORKING_DIR, path).flags(flags).build()
        })
        .await
        .map(drop)
    }
}

impl Env for RtEnv {
    type File = RtFile;

    fn now(&self) -> Nanos {
        self.core.now()
    }

    fn wall_micros(&self) -> u64 {
        self.core.wall_micros()
    }

    fn random(&self) -> u64 {
        self.core.random()
    }

    fn spawn(&self, class: TaskClass, task: impl Future<Output = ()> + 'static) {
        spawn_detached(&self.core, class, task);
    }

    fn is_disk_half_empty(&self, dir: &Path) -> bool {
        // As in `df`, reserved blocks count as neither used nor available.
        rustix::fs::statvfs(dir)
            .is_ok_and(|it| it.f_bavail > it.f_blocks.saturating_sub(it.f_bfree))
    }

    fn set_compaction_urgency(&self, urgency: f64) {
        self.core.queues.set_compaction_urgency(urgency);
    }

    async fn sleep(&self, duration: Duration) {
        Sleep::new(&self.core, duration).await;
    }

    async fn coop(&self) {
        coop(&self.core).await;
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> io::Result<RtFile> {
        let flags = match mode {
            OpenMode::Read => libc::O_RDONLY,
            OpenMode::ReadWrite => libc::O_RDWR,
            OpenMode::CreateNew => libc::O_RDWR | libc::O_CREAT | libc::O_EXCL,
        };
        let file = self.open_with(path, flags | libc::O_DIRECT).await?;
        if mode != OpenMode::Read {
            self.lock_file(&file).await?;
        }
        Ok(file)
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.unlink(path, 0).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run_path_op([Some(from), Some(to)], false, |[from, to]| {
            opcode::RenameAt::new(WORKING_DIR, from, WORKING_DIR, to).build()
        })
        .await
        .map(drop)
    }

    async fn link(&self, existing: &Path, new: &Path) -> io::Result<()> {
        self.run_path_op([Some(existing), Some(new)], false, |[existing, new]| {
            opcode::LinkAt::new(WORKING_DIR, existing, WORKING_DIR, new).build()
        })
        .await
        .map(drop)
    }

    async fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        // Finds the deepest ancestor that exists, then creates the directories below it.
        let mut missing = vec![path];
        while let Some(dir) = missing.last().copied() {
            match self.make_dir(dir).await {
                Ok(()) => drop(missing.pop()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => match dir.parent() {
                    Some(parent) if !parent.as_os_str().is_empty() => missing.push(parent),
                    _ => return Err(error),
                },
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    if !fs::metadata(dir)?.is_dir() {
                        return Err(error);
                    }
                    missing.pop();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.unlink(path, libc::AT_REMOVEDIR).await
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        // `io_uring` cannot list. Engines list only when they open, so the core may block.
        let mut entries = fs::read_dir(dir)?
            .map(|entry| entry.map(|entry| entry.path()))
            .collect::<io::Result<Vec<_>>>()?;
        entries.sort();
        Ok(entries)
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.open_with(dir, libc::O_RDONLY | libc::O_DIRECTORY).await?.sync_all().await
    }
}

impl NodeEnv for RtEnv {
    fn core(&self) -> CoreId {
        self.core.id
    }

    fn send(&self, to: CoreId, message: CoreMessage) {
        self.core.process.record_transit(to, &message);
        self.core.send(to, Envelope::Message(message));
    }

    fn transit_bytes(&self, to: CoreId) -> usize {
        self.core.process.transit_bytes_to(to).load(Ordering::Relaxed)
    }

    fn output_ready(&self) {
        self.core.driver_waker.notify();
    }

    fn dial(&self, dial_id: u64, address: &str) {
        if let Some(tls) = self.core.tls.get() {
            return tls.start_dial(&self.core, dial_id, address.to_string());
        }
        self.spawn(TaskClass::Foreground, dial(Rc::clone(&self.core), dial_id, address.to_owned()));
    }

    fn certificate_expiry(&self) -> Option<u64> {
        Some(self.core.tls.get()?.certificate_expiry())
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        // A local file system answers from memory.
        super::preflight::read_free_bytes(dir).ok()
    }

    fn find_running_disk_probe(&self) -> Option<u64> {
        super::disk_probe::find_running_probe()
    }

    fn machine(&self) -> Option<MachineStatus> {
        super::inventory::get_inventory()
    }

    fn cpu_micros(&self) -> Option<u64> {
        self.cpu_clock().map(|read| read())
    }

    fn cpu_clock(&self) -> Option<fn() -> u64> {
        Some(|| super::sync_priority::read_cpu_time().as_micros().try_into().unwrap_or(u64::MAX))
    }

    fn long_steps(&self) -> u64 {
        self.core.long_steps.get()
    }

    fn log(&self, line: &str) {
        log_line(line);
    }
}
