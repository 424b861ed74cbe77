//! Files with direct I/O on the core's ring.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;

use coronet_lsm::env::{AlignedBuf, File, PAGE_BYTES};
use io_uring::{opcode, types};

use super::op::{Op, OpResources};
use super::ring::Ring;

/// Largest single operation; the kernel's limit is just below 2 GiB.
const MAX_IO_BYTES: usize = 1 << 30;
/// Lower bound of the alignment used for direct I/O, in bytes.
const MIN_IO_UNIT: usize = 512;

/// The file closes when its last clone is dropped and its last operation has completed.
#[derive(Clone)]
pub struct RtFile {
    ring: Rc<Ring>,
    fd: Rc<OwnedFd>,
    read_unit: usize,
}

/// Alignment of direct reads in the file and in memory: a power of two up to a page. A page if the
/// kernel does not report it (before Linux 6.1).
#[allow(unsafe_code)]
fn query_direct_io_unit(fd: &OwnedFd) -> usize {
    // SAFETY: plain data, for which all zeros is valid.
    let mut stat: libc::statx = unsafe { std::mem::zeroed() };
    let flags = libc::AT_EMPTY_PATH;
    let mask = libc::STATX_DIOALIGN;
    // SAFETY: the descriptor is open, the path is an empty C string, `stat` outlives the call.
    let status = unsafe { libc::statx(fd.as_raw_fd(), c"".as_ptr(), flags, mask, &raw mut stat) };
    if status != 0 || stat.stx_mask & mask == 0 {
        return PAGE_BYTES;
    }
    choose_io_unit(stat.stx_dio_offset_align, stat.stx_dio_mem_align)
}

/// The larger of both alignments. File systems without direct I/O report zeros.
fn choose_io_unit(on_disk: u32, in_memory: u32) -> usize {
    let unit = on_disk.max(in_memory) as usize;
    if unit.is_power_of_two() && (MIN_IO_UNIT..PAGE_BYTES).contains(&unit) {
        unit
    } else {
        PAGE_BYTES
    }
}

impl RtFile {
    /// `direct` is false for directories.
    pub(super) fn new(ring: Rc<Ring>, fd: OwnedFd, direct: bool) -> Self {
        let read_unit = if direct { query_direct_io_unit(&fd) } else { PAGE_BYTES };
        Self { ring, fd: Rc::new(fd), read_unit }
    }

    /// Locks the file; false if another open file holds the lock. The lock belongs to the open file
    /// and not to the process. Each operation in flight refers to the open file, so the kernel
    /// releases the lock of a killed process after the last of its writes.
    pub(super) fn try_lock(&self) -> io::Result<bool> {
        match self.to_std()?.try_lock() {
            Ok(()) => Ok(true),
            Err(fs::TryLockError::WouldBlock) => Ok(false),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    fn ring_fd(&self) -> types::Fd {
        types::Fd(self.fd.as_raw_fd())
    }

    /// Duplicates the descriptor, for blocking calls that do not wait for the disk.
    fn to_std(&self) -> io::Result<fs::File> {
        Ok(fs::File::from(self.fd.try_clone()?))
    }

    /// One read of at most `len` bytes into `buf[at..]`; returns the count.
    #[allow(unsafe_code)]
    async fn read_once(
        &self,
        offset: u64,
        mut buf: AlignedBuf,
        at: usize,
        len: usize,
    ) -> (io::Result<usize>, AlignedBuf) {
        let memory = &mut buf.spare_mut()[at..at + len];
        let entry = opcode::Read::new(self.ring_fd(), memory.as_mut_ptr(), len as u32)
            .offset(offset)
            .build();
        let resources = OpResources {
            buffer: Some(buf),
            _file: Some(Rc::clone(&self.fd)),
            ..OpResources::default()
        };
        // SAFETY: the pointer is into the buffer that `resources` owns.
        let (result, resources) = unsafe { Op::submit(&self.ring, entry, resources) }.await;
        (result.map(|n| n as usize), resources.buffer.unwrap_or_default())
    }

    /// One write of `buf[part]`; returns the count.
    #[allow(unsafe_code)]
    async fn write_once(
        &self,
        offset: u64,
        buf: AlignedBuf,
        part: Range<usize>,
        flags: i32,
    ) -> (io::Result<usize>, AlignedBuf) {
        let memory = &buf[part];
        let entry = opcode::Write::new(self.ring_fd(), memory.as_ptr(), memory.len() as u32)
            .offset(offset)
            .rw_flags(flags)
            .build();
        let resources = OpResources {
            is_sync: flags & libc::RWF_DSYNC != 0,
            buffer: Some(buf),
            _file: Some(Rc::clone(&self.fd)),
            ..OpResources::default()
        };
        // SAFETY: the pointer is into the buffer that `resources` owns.
        let (result, resources) = unsafe { Op::submit(&self.ring, entry, resources) }.await;
        (result.map(|n| n as usize), resources.buffer.unwrap_or_default())
    }

    /// `flags` are those of `pwritev2`.
    async fn write_all(
        &self,
        offset: u64,
        mut buf: AlignedBuf,
        flags: i32,
    ) -> (io::Result<()>, AlignedBuf) {
        let len = buf.len();
        let mut done = 0;
        while done < len {
            let part = (len - done).min(MAX_IO_BYTES);
            let (result, back) =
                self.write_once(offset + done as u64, buf, done..done + part, flags).await;
            buf = back;
            match result {
                // The rest must start at a page boundary.
                Ok(count) if done + count < len => match count / PAGE_BYTES * PAGE_BYTES {
                    0 => return (Err(io::ErrorKind::WriteZero.into()), buf),
                    whole => done += whole,
                },
                Ok(count) => done += count,
                Err(error) if is_retryable(&error) => {}
                Err(error) => return (Err(error), buf),
            }
        }
        (Ok(()), buf)
    }

    #[allow(unsafe_code)]
    async fn fsync(&self, flags: types::FsyncFlags) -> io::Result<()> {
        let entry = opcode::Fsync::new(self.ring_fd()).flags(flags).build();
        self.ring.syncs.record_sync(None);
        let resources = OpResources {
            is_sync: true,
            _file: Some(Rc::clone(&self.fd)),
            ..OpResources::default()
        };
        // SAFETY: the operation has no pointers.
        unsafe { Op::submit(&self.ring, entry, resources) }.await.0.map(drop)
    }

    /// Makes data and all metadata durable; for directories.
    pub(super) async fn sync_all(&self) -> io::Result<()> {
        self.fsync(types::FsyncFlags::empty()).await
    }

    /// A longer file gets its blocks, so that a full disk fails here and not in a later write.
    #[allow(unsafe_code)]
    async fn resize(&self, len: u64, is_longer: bool) -> io::Result<()> {
        let entry = match is_longer {
            true => opcode::Fallocate::new(self.ring_fd(), len).build(),
            false => opcode::Ftruncate::new(self.ring_fd(), len).build(),
        };
        let resources = OpResources { _file: Some(Rc::clone(&self.fd)), ..OpResources::default() };
        // SAFETY: the operation has no pointers.
        unsafe { Op::submit(&self.ring, entry, resources) }.await.0.map(drop)
    }
}

fn is_retryable(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN))
}

impl File for RtFile {
    fn read_unit(&self) -> usize {
        self.read_unit
    }

    async fn read_at(&self, offset: u64, len: usize) -> io::Result<AlignedBuf> {
        let mut buf = AlignedBuf::with_capacity(len);
        let mut done = 0;
        while done < len {
            let part = (len - done).min(MAX_IO_BYTES);
            let (result, back) = self.read_once(offset + done as u64, buf, done, part).await;
            buf = back;
            match result {
                Ok(count) => {
                    done += count;
                    // A direct read ends within a unit only at the end of the file.
                    if count == 0 || count % self.read_unit != 0 {
                        break;
                    }
                }
                Err(error) if is_retryable(&error) => {}
                Err(error) => return Err(error),
            }
        }
        buf.set_len(done.min(len));
        Ok(buf)
    }

    async fn write_at(&self, offset: u64, buf: AlignedBuf) -> (io::Result<()>, AlignedBuf) {
        self.write_all(offset, buf, 0).await
    }

    async fn write_synced_at(&self, offset: u64, buf: AlignedBuf) -> (io::Result<()>, AlignedBuf) {
        self.ring.syncs.record_sync(Some(buf.len()));
        self.write_all(offset, buf, libc::RWF_DSYNC).await
    }

    async fn sync(&self) -> io::Result<()> {
        self.fsync(types::FsyncFlags::DATASYNC).await
    }

    async fn len(&self) -> io::Result<u64> {
        // `fstat` does not wait for the disk, while the ring's statx always takes a worker thread.
        Ok(self.to_std()?.metadata()?.len())
    }

    async fn set_len(&self, len: u64) -> io::Result<()> {
        let file = self.to_std()?;
        match self.resize(len, len > file.metadata()?.len()).await {
            // Some file systems cannot allocate, and the ring truncates only since Linux 6.9.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EINVAL)) => {
                file.set_len(len)
            }
            resized => resized,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_unit_satisfies_both_alignments_up_to_a_page() {
        assert_eq!(choose_io_unit(512, 4), 512);
        assert_eq!(choose_io_unit(512, 512), 512);
        assert_eq!(choose_io_unit(512, 1024), 1024);
        assert_eq!(choose_io_unit(4096, 512), PAGE_BYTES);
        for odd in [(0, 0), (8, 4), (768, 4), (8192, 512)] {
            assert_eq!(choose_io_unit(odd.0, odd.1), PAGE_BYTES, "{odd:?}");
        }
    }
}
