//! Lets a simulation of load charge a core for its work with the disk.

use std::path::Path;
use std::rc::Rc;

/// Larger reads are those of scans and compactions.
const MAX_POINT_READ_BYTES: usize = 16 << 10;

#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub enum DiskWork {
    PointRead,
    /// Of a flush or compaction.
    TableWrite {
        bytes: usize,
    },
}

/// Calls the closure when the core has done the work. The operation starts then.
#[doc(hidden)]
pub type Meter = Rc<dyn Fn(DiskWork, Box<dyn FnOnce()>)>;

impl DiskWork {
    pub(crate) fn of_read(bytes: usize) -> Option<DiskWork> {
        (bytes <= MAX_POINT_READ_BYTES).then_some(DiskWork::PointRead)
    }

    pub(crate) fn of_write(path: &Path, bytes: usize) -> Option<DiskWork> {
        matches!(path.extension()?.to_str()?, "sst" | "blob")
            .then_some(DiskWork::TableWrite { bytes })
    }
}
