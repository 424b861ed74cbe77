//! Checks at startup whether this machine can run a node.
//!
//! Each failure is one line with cause and fix, and has its own exit code:
//!
//! | code | cause |
//! |---|---|
//! | 70 | the kernel is older than 6.1, and not that of RHEL 9 |
//! | 71 | `io_uring` is forbidden (sysctl, seccomp) or lacks what is needed |
//! | 72 | too little memory may be locked |
//! | 73 | too few files may be open |
//! | 74 | the data directory cannot be created or written |
//! | 75 | the file system of the data directory has no direct I/O in units of 4 KiB, or is volatile |
//! | 76 | too little free space for a new data directory |
//! | 77 | another process uses the data directory |
//! | 78 | the port is taken or not permitted |
//! | 79 | more cores are requested than the process may use |

use std::fmt;
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use coronet_front_end::FrontEndProtocol;
use coronet_text::{format_bytes, format_count};
use io_uring::{IoUring, opcode};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::executor::available_cpus;
use super::log::log_line;

use data_dir::{CreatedPaths, check_data_dir, check_direct_io, check_durability, check_space};

pub(super) use data_dir::read_free_bytes;
pub use data_dir::{DirLock, create_temporary_dir};
pub use error::StartError;
pub(crate) use error::is_disk_full;

mod data_dir;
mod error;

/// The first kernel with `IORING_SETUP_DEFER_TASKRUN`.
const MIN_KERNEL: (u32, u32) = (6, 1);
/// glommio refuses a lower limit of locked memory, whatever the number of executors.
const MIN_LOCKED_BYTES: u64 = 512 * 1024;
/// Rings and registered buffers of one core. Which of them count as locked depends on the kernel
/// and on `CAP_IPC_LOCK`.
const LOCKED_BYTES_PER_CORE: u64 = 384 * 1024;
/// Open files of one core's engine, besides connections.
const FILES_PER_CORE: u64 = 1024;
/// Enough for 4 TB in SSTables of the default size.
const MAX_SPARE_FILES_PER_CORE: u64 = 64 << 10;
/// Free space that a new node requires, bytes: room for the first WAL segments.
pub const MIN_FREE_BYTES: u64 = 256 << 20;
/// Longest wait for a port that a killed node still holds.
const BIND_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Clone)]
pub struct Requirements {
    /// Created if it does not exist.
    pub data_dir: PathBuf,
    pub client_address: Option<SocketAddr>,
    /// Addresses for HTTP and Redis clients.
    pub front_end_addresses: Vec<(FrontEndProtocol, SocketAddr)>,
    /// `None` for a standalone node.
    pub peer_address: Option<SocketAddr>,
    /// Executors: data cores, and the control core if it has its own.
    pub cores: usize,
    /// Descriptors that may be open at once, connections included.
    pub open_files: u64,
    pub free_bytes: u64,
    /// The data directory holds a node's data.
    pub has_data: bool,
    pub needs_durable_disk: bool,
}

impl Requirements {
    /// A node with data starts on a full disk, because only a running node can delete keys.
    fn can_tolerate(&self, error: &StartError) -> bool {
        self.has_data && matches!(error, StartError::Space { .. })
    }
}

/// Descriptors that a node with `connections` clients needs.
pub fn count_required_files(connections: u64, data_cores: usize) -> u64 {
    connections.saturating_add(FILES_PER_CORE.saturating_mul(data_cores as u64))
}

/// SSTables and blob files that each data core may keep open: an equal share of the `limit` of
/// descriptors, after the connections and the other files of the engines.
pub(crate) fn count_open_tables(limit: u64, connections: u64, data_cores: usize) -> usize {
    let spare = limit.saturating_sub(count_required_files(connections, data_cores));
    let more = (spare / data_cores.max(1) as u64).min(MAX_SPARE_FILES_PER_CORE);
    coronet_lsm::Options::default().max_open_tables + more as usize
}

/// The hard limit of descriptors, to which a starting node raises its soft limit.
pub fn read_open_files_limit() -> u64 {
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)
}

/// One line of the report of `coronet doctor`.
#[derive(Debug)]
pub struct Finding {
    pub name: &'static str,
    pub result: Result<String, StartError>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.result {
            Ok(found) => write!(f, "ok    {:<14} {found}", self.name),
            Err(error) => write!(f, "FAIL  {:<14} {error}", self.name),
        }
    }
}

/// Resources that successful checks acquired for the node.
#[derive(Debug)]
pub struct StartResources {
    pub client_listener: Option<TcpListener>,
    pub front_end_listeners: Vec<(FrontEndProtocol, TcpListener)>,
    pub peer_listener: Option<TcpListener>,
    pub lock: DirLock,
}

/// Runs the checks in order and acquires the node's resources.
///
/// # Errors
/// The first check that fails.
pub fn prepare_start(requirements: &Requirements) -> Result<StartResources, StartError> {
    check_kernel()?;
    check_cores(requirements.cores)?;
    check_locked_memory(requirements.cores)?;
    if let Some(warning) = find_locked_memory_shortfall(requirements.cores) {
        log_line(format!("coronetd: {warning}"));
    }
    check_io_uring()?;
    check_open_files(requirements.open_files)?;
    if requirements.needs_durable_disk {
        check_durability(&requirements.data_dir)?;
    }
    let lock = check_data_dir(&requirements.data_dir)?;
    check_direct_io(&requirements.data_dir)?;
    match check_space(&requirements.data_dir, requirements.free_bytes) {
        Err(error) if requirements.can_tolerate(&error) => {
            log_line(format!("coronetd: warning: {error}; until then, writes may fail"));
        }
        checked => drop(checked?),
    }
    let client_listener = requirements.client_address.map(bind_with_retry).transpose()?;
    if let Some(socket) = &client_listener {
        grow_descriptor_table(socket, requirements.open_files);
    }
    let front_ends = requirements.front_end_addresses.iter();
    let front_end_listeners = front_ends
        .map(|(protocol, address)| Ok((*protocol, bind_with_retry(*address)?)))
        .collect::<Result<_, _>>()?;
    let peer_listener = requirements.peer_address.map(bind_with_retry).transpose()?;
    Ok(StartResources { client_listener, front_end_listeners, peer_listener, lock })
}

/// Runs all checks, even after a failure, and leaves nothing behind.
pub fn check_all(requirements: &Requirements) -> Vec<Finding> {
    let dir = &requirements.data_dir;
    let mut findings = vec![
        Finding { name: "kernel", result: check_kernel() },
        Finding { name: "cores", result: check_cores(requirements.cores) },
        Finding { name: "locked memory", result: check_locked_memory(requirements.cores) },
        Finding { name: "io_uring", result: check_io_uring() },
        Finding { name: "open files", result: check_open_files(requirements.open_files) },
    ];
    if requirements.needs_durable_disk {
        findings.push(Finding { name: "durability", result: check_durability(dir) });
    }
    let created = CreatedPaths::before(dir);
    let checked = check_data_dir(dir);
    let usable = !matches!(checked, Err(StartError::DataDir { .. }));
    let found = format!("{} is not in use", dir.display());
    let (lock, result) = match checked {
        Ok(lock) => (Some(lock), Ok(found)),
        Err(error) => (None, Err(error)),
    };
    findings.push(Finding { name: "data directory", result });
    if usable {
        findings.push(Finding { name: "direct I/O", result: check_direct_io(dir) });
        let result = match check_space(dir, requirements.free_bytes) {
            Err(error) if requirements.can_tolerate(&error) => Ok(format!("warning: {error}")),
            checked => checked,
        };
        findings.push(Finding { name: "space", result });
    }
    // Still under the lock, so that no starting node uses the files that are removed.
    created.remove();
    drop(lock);
    let clients = requirements.client_address.map(|address| ("client port", address));
    let front_ends = requirements.front_end_addresses.iter();
    let front_ends = front_ends.map(|(protocol, address)| (protocol.port_name(), *address));
    let peers = requirements.peer_address.map(|address| ("peer port", address));
    for (name, address) in clients.into_iter().chain(front_ends).chain(peers) {
        let result = bind(address).map(|_| format!("{address} is free"));
        findings.push(Finding { name, result });
    }
    findings
}

fn check_kernel() -> Result<String, StartError> {
    let found = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let found = found.trim().to_owned();
    // RHEL 9 backports `io_uring` to its 5.14; `check_io_uring` finds out whether far enough.
    let has_backports = found.contains(".el9");
    if has_backports || parse_version(&found).is_some_and(|version| version >= MIN_KERNEL) {
        Ok(format!("Linux {found}"))
    } else {
        Err(StartError::Kernel { found })
    }
}

/// Major and minor version.
fn parse_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

fn check_cores(configured: usize) -> Result<String, StartError> {
    let have = available_cpus().len();
    if (1..=have).contains(&configured) {
        Ok(format!("{configured} of {have}"))
    } else {
        Err(StartError::Cores { configured, have })
    }
}

fn check_locked_memory(cores: usize) -> Result<String, StartError> {
    let need = MIN_LOCKED_BYTES;
    match raise_limit(Resource::Memlock) {
        u64::MAX => Ok("unlimited".to_owned()),
        have if have < need => Err(StartError::LockedMemory { have, need, cores }),
        have => Ok(find_locked_memory_shortfall(cores)
            .unwrap_or_else(|| format!("{}, {} needed", format_bytes(have), format_bytes(need)))),
    }
}

fn find_locked_memory_shortfall(cores: usize) -> Option<String> {
    let have = getrlimit(Resource::Memlock).current?;
    let most = LOCKED_BYTES_PER_CORE.saturating_mul(cores as u64);
    (have < most).then(|| {
        format!(
            "warning: {} of memory may be locked, and some kernels count up to {} \
             for {}; if a core cannot start, set LimitMEMLOCK=infinity in the systemd \
             unit, or run `ulimit -l unlimited`",
            format_bytes(have),
            format_bytes(most),
            format_count(cores, "core")
        )
    })
}

fn check_io_uring() -> Result<String, StartError> {
    let built: io::Result<IoUring> = IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_coop_taskrun()
        .setup_taskrun_flag()
        .setup_submit_all()
        .build(8);
    let ring = built.map_err(|error| StartError::IoUring {
        fix: match error.raw_os_error() {
            Some(libc::ENOMEM) => "set LimitMEMLOCK=infinity in the systemd unit",
            Some(libc::EINVAL) => "boot a kernel with the io_uring of Linux 6.1 or later",
            Some(libc::ENOSYS) => {
                "allow io_uring in the seccomp profile, or enable it in the kernel"
            }
            _ => {
                "run `sysctl kernel.io_uring_disabled=0`; in a container also allow \
                 io_uring_setup, io_uring_enter and io_uring_register in the seccomp profile"
            }
        },
        cause: error.to_string(),
    })?;
    let mut probe = io_uring::Probe::new();
    let probed = ring.submitter().register_probe(&mut probe);
    let needed = [
        ("openat", opcode::OpenAt::CODE),
        ("unlinkat", opcode::UnlinkAt::CODE),
        ("renameat", opcode::RenameAt::CODE),
        ("mkdirat", opcode::MkDirAt::CODE),
        ("linkat", opcode::LinkAt::CODE),
        ("fallocate", opcode::Fallocate::CODE),
        ("send", opcode::Send::CODE),
        ("recv", opcode::Recv::CODE),
    ];
    let missing = needed.iter().find(|(_, code)| !probe.is_supported(*code));
    match (probed, missing) {
        (Ok(()), None) => Ok("available with all required operations".to_owned()),
        (Ok(()), Some((name, _))) => Err(StartError::IoUring {
            cause: format!("the operation {name} is missing"),
            fix: "boot a kernel of version 6.1 or later",
        }),
        (Err(error), _) => Err(StartError::IoUring {
            cause: error.to_string(),
            fix: "allow io_uring_register in the seccomp profile",
        }),
    }
}

fn check_open_files(need: u64) -> Result<String, StartError> {
    let have = raise_limit(Resource::Nofile);
    if have < need {
        return Err(StartError::OpenFiles { have, need });
    }
    Ok(format!("{have}, {need} needed"))
}

/// The kernel doubles the table on demand, and blocks the thread that needs the descriptor for an
/// RCU grace period of some milliseconds. If this call fails, the table still grows on demand.
fn grow_descriptor_table(socket: &TcpListener, descriptors: u64) {
    let highest = i32::try_from(descriptors.saturating_sub(1)).unwrap_or(i32::MAX);
    drop(rustix::io::fcntl_dupfd_cloexec(socket, highest));
}

/// Retries while the port is in use: after `kill -9` the kernel closes the ring, and the listening
/// socket with it, some milliseconds after the process has ended.
fn bind_with_retry(address: SocketAddr) -> Result<TcpListener, StartError> {
    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match bind(address) {
            Err(StartError::Port { cause, .. })
                if cause.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline =>
            {
                thread::sleep(Duration::from_millis(10));
            }
            bound => return bound,
        }
    }
}

/// Binds without SO_REUSEPORT, so that a second server on the port fails.
fn bind(address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).map_err(|cause| StartError::Port {
        address,
        fix: match cause.kind() {
            io::ErrorKind::AddrInUse => "stop the process that listens there, or use another port",
            io::ErrorKind::PermissionDenied => {
                "use a port above 1023, or grant CAP_NET_BIND_SERVICE"
            }
            io::ErrorKind::AddrNotAvailable => "use an address of this machine",
            _ => "use another address or port",
        },
        cause,
    })
}

/// Raises the soft limit to the hard one, and returns the limit in effect.
fn raise_limit(resource: Resource) -> u64 {
    let limit = getrlimit(resource);
    let raised = setrlimit(resource, Rlimit { current: limit.maximum, ..limit });
    raised.map_or(limit.current, |()| limit.maximum).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
