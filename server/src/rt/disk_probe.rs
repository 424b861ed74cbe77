//! Writes to the disk of the data directory every 2 s, so that an idle node notices when it hangs.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coronet_lsm::env::PAGE_BYTES;

use super::{log_line, spawn_helper};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The number of the probe that has not succeeded yet, or 0.
static RUNNING: AtomicU64 = AtomicU64::new(0);

/// A thread probes, because older kernels block whoever submits a write to a frozen file system.
pub(crate) fn start_disk_probe(dir: &Path, core_cpus: &[usize]) -> io::Result<()> {
    let dir = dir.to_owned();
    spawn_helper("disk-probe", core_cpus, move || {
        let mut file = None;
        for number in 1..u64::MAX {
            RUNNING.store(number, Ordering::Relaxed);
            if let Err(error) = write_page(&mut file, &dir) {
                log_line(format!("coronetd: cannot write to {}: {error}; retrying", dir.display()));
                while write_page(&mut file, &dir).is_err() {
                    std::thread::sleep(PROBE_INTERVAL);
                }
            }
            RUNNING.store(0, Ordering::Relaxed);
            std::thread::sleep(PROBE_INTERVAL);
        }
    })
}

pub(super) fn find_running_probe() -> Option<u64> {
    Some(RUNNING.load(Ordering::Relaxed)).filter(|number| *number > 0)
}

/// The file has no name. A full disk passes, because it still serves reads and deletions.
fn write_page(file: &mut Option<File>, dir: &Path) -> io::Result<()> {
    let mut write = || {
        let file = match file {
            Some(file) => file,
            None => file.insert(tempfile::tempfile_in(dir)?),
        };
        file.write_all_at(&[0; PAGE_BYTES], 0)?;
        file.sync_data()
    };
    match write() {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Ok(())
        }
        written => written,
    }
}
