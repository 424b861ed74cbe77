//! The engine's environment: virtual clock, tasks and one node's disk.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{AlignedBuf, Env, File, Nanos, OpenMode, PAGE_BYTES, TaskClass};

use crate::completion::Completion;
use crate::disk::{Disk, Op};
use crate::exec::{Executor, ProcessId, TimerKey};
use crate::meter::{DiskWork, Meter};
use crate::rng::Rng;
use crate::trace::Tag;

/// Wall clock at virtual time zero (2023-11-14), microseconds since the Unix epoch.
const WALL_START_MICROS: i64 = 1_700_000_000_000_000;
/// Pause before another attempt to open a locked file.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_micros(500);
/// Longer than any late write takes: a file that is still locked then was never closed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Granularity of reads, bytes: half of the disks have sectors of 512 bytes.
fn choose_read_unit(seed: u64, node: u32) -> usize {
    if (seed ^ u64::from(node)).is_multiple_of(2) { 512 } else { PAGE_BYTES }
}

/// What survives a node's processes.
pub(crate) struct NodeState {
    id: u32,
    disk: Disk,
    rng: RefCell<Rng>,
    wall_offset: Cell<i64>,
    /// Drift of the wall clock in parts per million, and the virtual time it counts from.
    drift: Cell<(i64, u64)>,
    /// Disk operations that start before this time do not complete before it.
    disk_hangs_until: Cell<Nanos>,
}

impl NodeState {
    pub(crate) fn new(id: u32, executor: &Executor) -> Self {
        NodeState {
            id,
            disk: Disk::new(executor.fork_rng(), choose_read_unit(executor.seed(), id)),
            rng: RefCell::new(executor.fork_rng()),
            wall_offset: Cell::new(0),
            drift: Cell::new((0, 0)),
            disk_hangs_until: Cell::new(Nanos(0)),
        }
    }

    pub(crate) fn id(&self) -> u32 {
        self.id
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Microseconds by which the wall clock is ahead of virtual time.
    fn compute_clock_offset(&self, now: u64) -> i64 {
        let (ppm, since) = self.drift.get();
        let passed = i64::try_from(now.saturating_sub(since) / 1000).unwrap_or(i64::MAX);
        let drifted = passed.saturating_mul(ppm) / 1_000_000;
        self.wall_offset.get().saturating_add(drifted)
    }
}

/// The environment of one process of a node. Clones share the process.
#[derive(Clone)]
pub struct SimEnv {
    executor: Rc<Executor>,
    node: Rc<NodeState>,
    owner: ProcessId,
    meter: Option<Meter>,
}

impl SimEnv {
    pub(crate) fn new(executor: &Rc<Executor>, node: &Rc<NodeState>, owner: ProcessId) -> Self {
        SimEnv { executor: Rc::clone(executor), node: Rc::clone(node), owner, meter: None }
    }

    /// The environment of one core of the process.
    #[must_use]
    pub fn with_meter(self, meter: Meter) -> Self {
        SimEnv { meter: Some(meter), ..self }
    }

    pub(crate) fn node(&self) -> &Rc<NodeState> {
        &self.node
    }

    pub fn disk(&self) -> &Disk {
        &self.node.disk
    }

    pub fn is_alive(&self) -> bool {
        self.executor.is_alive(self.owner)
    }

    /// See [`Sim::pause`](crate::Sim::pause).
    pub fn is_paused(&self) -> bool {
        self.executor.is_paused(self.node.id)
    }

    /// The environment of the node's current process, for use after a crash or kill.
    pub fn restart(&self) -> SimEnv {
        SimEnv::new(&self.executor, &self.node, self.executor.current_process(self.node.id))
    }

    /// Sets the offset of the node's wall clock from virtual time.
    pub fn set_wall_offset(&self, micros: i64) {
        self.node.wall_offset.set(micros);
        self.node.drift.set((self.node.drift.get().0, self.executor.now()));
    }

    /// How far the wall clock is from virtual time.
    pub fn wall_error(&self) -> Duration {
        Duration::from_micros(self.node.compute_clock_offset(self.executor.now()).unsigned_abs())
    }

    /// Makes the node's wall clock run `ppm` parts per million fast, or slow if negative.
    pub fn set_wall_drift(&self, ppm: i64) {
        self.node.wall_offset.set(self.node.compute_clock_offset(self.executor.now()));
        self.node.drift.set((ppm, self.executor.now()));
    }

    /// Delays the completion of new disk operations until `duration` has passed.
    pub fn hang_disk(&self, duration: Duration) {
        self.node.disk_hangs_until.set(self.now().after(duration));
    }

    /// Runs `action` after `delay`, unless the process ends first. Simulated networks deliver with
    /// this.
    pub fn after(&self, delay: Duration, action: impl FnOnce() + 'static) {
        let at = self.now().after(delay).0;
        self.executor.schedule(self.owner, at, Box::new(action));
    }

    async fn pay(&self, work: impl FnOnce() -> Option<DiskWork>) {
        let Some(meter) = &self.meter else { return };
        let Some(work) = work() else { return };
        let completion = Completion::new();
        let out = Rc::clone(&completion);
        meter(work, Box::new(move || out.complete(())));
        completion.wait().await;
    }

    /// Completes a disk operation after the transfer of its bytes and a random latency, even if the
    /// caller no longer waits. Fails if the process has ended.
    async fn run_disk_op<T: 'static>(
        &self,
        op: Op,
        bytes: usize,
        complete: impl FnOnce(&Disk) -> T + 'static,
    ) -> io::Result<T> {
        if !self.is_alive() {
            return Err(build_crash_error());
        }
        let transferred_at = self.node.disk.queue_transfer(self.now(), bytes);
        let at = transferred_at.after(self.node.disk.draw_latency(op));
        let at = at.max(self.node.disk_hangs_until.get()).0;
        let completion = Completion::new();
        let node = Rc::clone(&self.node);
        let executor = Rc::clone(&self.executor);
        let out = Rc::clone(&completion);
        let action = move || {
            let result = complete(&node.disk);
            for (tag, a, b) in node.disk.drain_events() {
                executor.record_event(tag, a, b);
            }
            out.complete(result);
        };
        self.executor.schedule(self.owner, at, Box::new(action));
        Ok(completion.wait().await)
    }

    /// Changes or reads directories. The change takes effect at once and is acknowledged after the
    /// latency; a power failure may lose it until `sync_dir`.
    async fn run_directory_op<T: 'static>(
        &self,
        change: impl FnOnce(&Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        if !self.is_alive() {
            return Err(build_crash_error());
        }
        let result = change(&self.node.disk);
        self.executor.record_event(Tag::Directory, self.node.id.into(), result.is_ok().into());
        self.run_disk_op(Op::Directory, 0, |_| ()).await?;
        result
    }
}

fn build_crash_error() -> io::Error {
    io::Error::other("the simulated node has crashed: continue with `SimEnv::restart`")
}

/// Cancels its timer when dropped.
struct TimerGuard {
    executor: Rc<Executor>,
    key: TimerKey,
}

impl Drop for TimerGuard {
    fn drop(&mut self) {
        self.executor.cancel(self.key);
    }
}

impl Env for SimEnv {
    type File = SimFile;

    fn now(&self) -> Nanos {
        Nanos(self.executor.now())
    }

    fn wall_micros(&self) -> u64 {
        let virtual_micros = i64::try_from(self.executor.now() / 1000).unwrap_or(i64::MAX);
        let clock_offset = self.node.compute_clock_offset(self.executor.now());
        let wall = WALL_START_MICROS.saturating_add(virtual_micros).saturating_add(clock_offset);
        u64::try_from(wall).unwrap_or(0)
    }

    fn random(&self) -> u64 {
        self.node.rng.borrow_mut().next_u64()
    }

    fn spawn(&self, class: TaskClass, task: impl Future<Output = ()> + 'static) {
        self.executor.spawn(self.owner, class, Box::pin(task));
    }

    fn is_disk_half_empty(&self, _dir: &Path) -> bool {
        self.disk().is_half_empty()
    }

    async fn sleep(&self, duration: Duration) {
        let at = self.now().after(duration).0;
        let completion = Completion::new();
        let out = Rc::clone(&completion);
        let key = self.executor.schedule(self.owner, at, Box::new(move || out.complete(())));
        let _guard = TimerGuard { executor: Rc::clone(&self.executor), key };
        completion.wait().await;
    }

    async fn coop(&self) {
        let mut ready = !self.node.rng.borrow_mut().chance(500_000);
        std::future::poll_fn(move |cx| {
            if ready {
                return std::task::Poll::Ready(());
            }
            ready = true;
            cx.waker().wake_by_ref();
            std::task::Poll::Pending
        })
        .await;
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> io::Result<SimFile> {
        let deadline = self.now().after(LOCK_TIMEOUT);
        loop {
            let handle = self.run_directory_op(|disk| {
                let ino = disk.open(path, mode)?;
                Ok(Rc::new(Handle {
                    env: self.clone(),
                    ino,
                    path: path.to_owned(),
                    is_writable: mode != OpenMode::Read,
                }))
            });
            match handle.await {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock && self.now() < deadline =>
                {
                    self.sleep(LOCK_RETRY_INTERVAL).await;
                }
                handle => return Ok(SimFile { handle: handle? }),
            }
        }
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.run_directory_op(|disk| disk.remove(path)).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run_directory_op(|disk| disk.rename(from, to)).await
    }

    async fn link(&self, existing: &Path, new: &Path) -> io::Result<()> {
        self.run_directory_op(|disk| disk.link(existing, new)).await
    }

    async fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.run_directory_op(|disk| disk.create_dir_all(path)).await
    }

    async fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.run_directory_op(|disk| disk.remove_dir(path)).await
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.run_directory_op(|disk| disk.list(dir)).await
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let point = self.run_directory_op(|disk| disk.begin_sync_dir(dir)).await?;
        self.run_disk_op(Op::Sync, 0, move |disk| disk.finish_sync_dir(point)).await?
    }
}

struct Handle {
    env: SimEnv,
    ino: u64,
    path: PathBuf,
    is_writable: bool,
}

impl Handle {
    fn disk(&self) -> &Disk {
        self.env.disk()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // The end of the process has closed all its files.
        if self.env.is_alive() {
            self.disk().close(self.ino, self.is_writable);
        }
    }
}

#[derive(Clone)]
pub struct SimFile {
    handle: Rc<Handle>,
}

impl SimFile {
    fn env(&self) -> &SimEnv {
        &self.handle.env
    }

    fn check_alignment(&self, unit: usize, offset: u64, len: usize) {
        let path = self.handle.path.display();
        assert!(
            offset.is_multiple_of(unit as u64) && len.is_multiple_of(unit),
            "direct I/O of {len} bytes at offset {offset} of {path}: use multiples of {unit}"
        );
    }

    /// Syncs the completed changes of the file from the one with this number on.
    async fn sync_from(&self, first_change: u64) -> io::Result<()> {
        if !self.env().is_alive() {
            return Err(build_crash_error());
        }
        let handle = Rc::clone(&self.handle);
        let changes = first_change..=handle.disk().last_change_number(handle.ino);
        self.env()
            .run_disk_op(Op::Sync, 0, move |disk| {
                disk.finish_sync(handle.ino, &handle.path, changes)
            })
            .await?
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.handle.is_writable {
            return Ok(());
        }
        let path = self.handle.path.display();
        let message = format!("{path} is open for reading only: open it with `ReadWrite`");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
    }
}

impl File for SimFile {
    fn read_unit(&self) -> usize {
        self.handle.disk().read_unit()
    }

    async fn read_at(&self, offset: u64, len: usize) -> io::Result<AlignedBuf> {
        self.check_alignment(self.read_unit(), offset, len);
        self.env().pay(|| DiskWork::of_read(self.env().executor.running_class())).await;
        if !self.env().is_alive() {
            return Err(build_crash_error());
        }
        let handle = Rc::clone(&self.handle);
        handle.disk().begin_read();
        self.env()
            .run_disk_op(Op::Read, len, move |disk| {
                disk.read(handle.ino, &handle.path, offset, len)
            })
            .await?
    }

    async fn write_at(&self, offset: u64, buf: AlignedBuf) -> (io::Result<()>, AlignedBuf) {
        self.check_alignment(PAGE_BYTES, offset, buf.len());
        if let Err(error) = self.check_writable() {
            return (Err(error), buf);
        }
        let bytes = buf.len();
        self.env().pay(|| DiskWork::of_write(&self.handle.path, bytes)).await;
        if !self.env().is_alive() {
            return (Err(build_crash_error()), buf);
        }
        let handle = Rc::clone(&self.handle);
        let id = handle.disk().begin_write(handle.ino, offset, buf);
        let done = self
            .env()
            .run_disk_op(Op::Write, bytes, move |disk| disk.finish_write(id, &handle.path))
            .await;
        match done {
            Ok(done) => done,
            Err(error) => (Err(error), AlignedBuf::default()),
        }
    }

    async fn write_synced_at(&self, offset: u64, buf: AlignedBuf) -> (io::Result<()>, AlignedBuf) {
        let first_change = self.handle.disk().last_change_number(self.handle.ino) + 1;
        match self.write_at(offset, buf).await {
            (Ok(()), buf) => (self.sync_from(first_change).await, buf),
            failed => failed,
        }
    }

    async fn sync(&self) -> io::Result<()> {
        self.sync_from(0).await
    }

    async fn len(&self) -> io::Result<u64> {
        self.env().run_directory_op(|disk| Ok(disk.len(self.handle.ino))).await
    }

    async fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_writable()?;
        self.env().run_directory_op(|disk| disk.set_len(self.handle.ino, len)).await
    }
}
