//! Reads time, CPU time, device I/O, disk space, memory and load from the kernel.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Unit of `/proc/diskstats` and `st_blocks`, independent of the device.
const SECTOR_BYTES: u64 = 512;

/// Resources used between two snapshots.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Usage {
    pub seconds: f64,
    /// User and system time of all threads of this process, including those that ended.
    pub cpu_seconds: f64,
    /// Bytes read from the device of the data directory by all processes.
    pub device_read: u64,
    /// Bytes written to the device of the data directory by all processes.
    pub device_written: u64,
    /// Bytes that this process read from devices.
    pub process_read: u64,
    /// Bytes that this process wrote to devices; buffered writes count when their pages become
    /// dirty.
    pub process_written: u64,
}

/// The kernel's counters at one instant; pairs are bytes read and written.
pub struct UsageSnapshot {
    at: Instant,
    cpu_seconds: f64,
    device: [u64; 2],
    process: [u64; 2],
}

impl UsageSnapshot {
    /// Reads the counters of this process and of the device that contains `dir`.
    pub fn now(dir: &Path) -> io::Result<Self> {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        Ok(UsageSnapshot {
            at: Instant::now(),
            cpu_seconds: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            device: read_device_bytes(fs::metadata(dir)?.dev())?,
            process: read_process_bytes()?,
        })
    }

    /// Returns the resources used since this snapshot.
    pub fn measure_usage(&self, dir: &Path) -> io::Result<Usage> {
        let now = UsageSnapshot::now(dir)?;
        Ok(Usage {
            seconds: (now.at - self.at).as_secs_f64(),
            cpu_seconds: now.cpu_seconds - self.cpu_seconds,
            device_read: now.device[0] - self.device[0],
            device_written: now.device[1] - self.device[1],
            process_read: now.process[0] - self.process[0],
            process_written: now.process[1] - self.process[1],
        })
    }
}

/// Returns the bytes read from and written to a block device since the system started.
fn read_device_bytes(device: u64) -> io::Result<[u64; 2]> {
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let table = fs::read_to_string("/proc/diskstats")?;
    let row = table.lines().map(|line| line.split_ascii_whitespace().collect::<Vec<_>>());
    let row = row
        .into_iter()
        .find(|row| row.len() > 9 && row[0] == major.to_string() && row[1] == minor.to_string());
    // File systems without a block device (tmpfs, overlay) have no counters.
    let sectors = |at: usize| row.as_ref().and_then(|row| row[at].parse::<u64>().ok());
    Ok([sectors(5), sectors(9)].map(|count| count.unwrap_or(0) * SECTOR_BYTES))
}

/// Returns the bytes that this process read from and wrote to devices.
fn read_process_bytes() -> io::Result<[u64; 2]> {
    let text = fs::read_to_string("/proc/self/io")?;
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|value| value.trim().parse().ok()).unwrap_or(0)
    };
    Ok([field("read_bytes:"), field("write_bytes:")])
}

pub fn measure_disk_usage(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(meta) if meta.is_dir() => bytes += measure_disk_usage(&entry.path())?,
            Ok(meta) => bytes += meta.blocks() * SECTOR_BYTES,
            // The engine removed the file during the listing.
            Err(_) => {}
        }
    }
    Ok(bytes)
}

/// Removes the files of a directory from the page cache, so that all engines start with cold
/// caches.
pub fn drop_page_cache(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            drop_page_cache(&path)?;
        } else if let Ok(file) = fs::File::open(&path) {
            file.sync_data()?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        }
    }
    Ok(())
}

/// Returns the load average over the last minute.
pub fn read_load_average() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().and_then(|load| load.parse().ok()).unwrap_or(0.0)
}

/// Returns the peak resident memory of this process in bytes.
pub fn read_peak_memory() -> u64 {
    let text = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.unwrap_or(0) << 10
}
