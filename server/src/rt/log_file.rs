//! A log file that another program rotates by renaming it.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The log contains keys, so other users must not read it.
const FILE_MODE: u32 = 0o640;

pub(super) struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().append(true).create(true).mode(FILE_MODE).open(path)?;
        Ok(LogFile { path: path.to_owned(), file })
    }

    pub(super) fn reopen(&mut self) {
        match LogFile::open(&self.path) {
            Ok(reopened) => *self = reopened,
            Err(error) => {
                let _ = self.append_line(&format!(
                    "coronetd: cannot reopen {}: {error}; the log continues in the old file; check \
                     the permissions and send SIGHUP again",
                    self.path.display()
                ));
            }
        }
    }

    /// Adds the time in UTC, which the journal would add to standard error.
    pub(super) fn append_line(&mut self, line: &str) -> io::Result<()> {
        let time = humantime::format_rfc3339_millis(SystemTime::now());
        self.file.write_all(format!("{time} {line}\n").as_bytes())
    }
}
