//! Describes the lab's machine, and waits until its device is quiet.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::LabError;
use crate::common::describe_hardware;

/// A device is quiet if it transfers at most [`MAX_QUIET_SECTORS`] of 512 bytes in this time.
const QUIET_INTERVAL: Duration = Duration::from_millis(200);
const MAX_QUIET_SECTORS: u64 = 1024;
const MAX_QUIET_CHECKS: usize = 15;

/// Runs are comparable only if hardware and server build are equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub hardware: String,
    pub server: String,
}

impl Machine {
    pub fn describe(server: &Path) -> Result<Machine, LabError> {
        let checksum = coronet_crc::crc32c(&fs::read(server).map_err(LabError::file(server))?);
        let build = if cfg!(debug_assertions) { "debug" } else { "release" };
        let version = env!("CARGO_PKG_VERSION");
        Ok(Machine {
            hardware: describe_hardware(),
            server: format!("coronetd {version}, {build} build, CRC-32C {checksum:08x}"),
        })
    }
}

/// Waits up to 3 s for the device of `dir`. `None` if the kernel has no statistics for it.
pub fn wait_until_quiet(dir: &Path) -> Option<bool> {
    // Commits the deletion of the previous run's data, which may start discards.
    let dir = File::open(dir).ok()?;
    dir.sync_all().ok()?;
    let device = dir.metadata().ok()?.dev();
    let major = (device >> 8) & 0xfff;
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    let path = format!("/sys/dev/block/{major}:{minor}/stat");
    let sectors = || fs::read_to_string(&path).ok().map(|stat| count_sectors(&stat));
    for _ in 0..MAX_QUIET_CHECKS {
        let before = sectors();
        std::thread::sleep(QUIET_INTERVAL);
        if sectors()?.saturating_sub(before?) <= MAX_QUIET_SECTORS {
            return Some(true);
        }
    }
    Some(false)
}

/// Sectors read, written and discarded.
fn count_sectors(stat: &str) -> u64 {
    let field = |at| stat.split_whitespace().nth(at)?.parse::<u64>().ok();
    [2, 6, 13].into_iter().filter_map(field).sum()
}
