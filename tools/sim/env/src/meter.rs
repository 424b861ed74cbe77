//! Lets a simulation of load charge a core for its work with the disk.

use std::path::Path;
use std::rc::Rc;

use coronet_lsm::env::TaskClass;

#[derive(Debug, Clone, Copy)]
pub enum DiskWork {
    PointRead,
    /// Of a compaction, a scrub or a repair.
    BackgroundRead,
    /// Of a flush or compaction.
    TableWrite {
        bytes: usize,
    },
}

/// Calls the closure when the core has done the work. The operation starts then.
pub type Meter = Rc<dyn Fn(DiskWork, Box<dyn FnOnce()>)>;

impl DiskWork {
    pub(crate) fn of_read(class: TaskClass) -> Option<DiskWork> {
        Some(if class == TaskClass::Foreground {
            DiskWork::PointRead
        } else {
            DiskWork::BackgroundRead
        })
    }

    pub(crate) fn of_write(path: &Path, bytes: usize) -> Option<DiskWork> {
        matches!(path.extension()?.to_str()?, "sst" | "blob")
            .then_some(DiskWork::TableWrite { bytes })
    }
}
