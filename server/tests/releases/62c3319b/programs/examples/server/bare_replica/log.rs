//! A log with group commit, written like the WAL: with direct, synced writes over zeros.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use coronet_lsm::env::AlignedBuf;
use io_uring::{opcode, types};

use crate::bare_ring::BareRing;

/// At its end the file is overwritten from the start, like a recycled segment.
const FILE_BYTES: usize = 32 << 20;

/// A record is a checksum and its request; a group is padded with zeros to whole pages.
pub struct Log {
    file: File,
    offset: usize,
    open_group: AlignedBuf,
    /// Empty unless a write is in flight.
    writing_group: AlignedBuf,
    /// Numbers of records since the start.
    appended: u64,
    submitted: u64,
    durable: u64,
}

impl Log {
    /// Fills the file with zeros, so that a sync writes no file metadata.
    pub fn create(path: &Path) -> io::Result<Log> {
        let mut options = OpenOptions::new();
        let mut file = options.write(true).create(true).custom_flags(libc::O_DIRECT).open(path)?;
        file.write_all(&AlignedBuf::zeroed(FILE_BYTES))?;
        file.sync_all()?;
        Ok(Log {
            file,
            offset: 0,
            open_group: AlignedBuf::default(),
            writing_group: AlignedBuf::default(),
            appended: 0,
            submitted: 0,
            durable: 0,
        })
    }

    pub fn append(&mut self, checksum: &[u8], request: &[u8]) {
        self.open_group.extend_from_slice(checksum);
        self.open_group.extend_from_slice(request);
        self.appended += 1;
    }

    /// Completes the write in flight and starts the next. Returns the number of durable records.
    pub fn commit(&mut self, ring: &mut BareRing) -> io::Result<u64> {
        if let Some(result) = ring.take_file_result() {
            match usize::try_from(result) {
                Ok(written) if written == self.writing_group.len() => {}
                Ok(_) => return Err(io::ErrorKind::WriteZero.into()),
                Err(_) => return Err(io::Error::from_raw_os_error(-result)),
            }
            self.writing_group.clear();
            self.durable = self.submitted;
        }
        if self.writing_group.is_empty() && !self.open_group.is_empty() {
            self.write_open_group(ring);
        }
        Ok(self.durable)
    }

    fn write_open_group(&mut self, ring: &mut BareRing) {
        std::mem::swap(&mut self.open_group, &mut self.writing_group);
        self.submitted = self.appended;
        self.writing_group.pad_to_page();
        let length = self.writing_group.len();
        if self.offset + length > FILE_BYTES {
            self.offset = 0;
        }
        let fd = types::Fd(self.file.as_raw_fd());
        let entry = opcode::Write::new(fd, self.writing_group.as_ptr(), length as u32)
            .offset(self.offset as u64)
            .rw_flags(libc::RWF_DSYNC)
            .build();
        self.offset += length;
        // SAFETY: `writing_group` is unchanged until `commit` has taken the result, and `Drop`
        // leaks it while the write is in flight. The kernel holds its own reference to the file.
        unsafe { ring.submit_file_operation(entry) };
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        if !self.writing_group.is_empty() {
            std::mem::forget(std::mem::take(&mut self.writing_group));
        }
    }
}
