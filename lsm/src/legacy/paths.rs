//! Paths of release 57a38a05, by the public module that exports them.
//!
//! Enums are exported again instead of aliased, so that `use Old::Variant` works.
#![allow(missing_docs)]

pub mod root {
    use crate::PrefetchedGroup;

    pub use crate::SyncMode as Durability;
    #[deprecated(note = "use `PrefetchedGroup`")]
    pub type Ahead = PrefetchedGroup;
}

pub mod env {
    use crate::env::PAGE_BYTES;

    #[deprecated(note = "use `PAGE_BYTES`")]
    pub const PAGE: usize = PAGE_BYTES;
}

pub mod fuzz {

    #[deprecated(note = "use `fuzz_wal_records`")]
    pub fn log_records(bytes: &[u8]) {
        crate::fuzz::fuzz_wal_records(bytes);
    }
    #[deprecated(note = "use `fuzz_wal_segment`")]
    pub fn log_segment(bytes: &[u8]) {
        crate::fuzz::fuzz_wal_segment(bytes);
    }
    #[deprecated(note = "use `fuzz_manifest_edit`")]
    pub fn manifest_edit(bytes: &[u8]) {
        crate::fuzz::fuzz_manifest_edit(bytes);
    }
    #[deprecated(note = "use `fuzz_manifest_file`")]
    pub fn manifest_file(bytes: &[u8]) {
        crate::fuzz::fuzz_manifest_file(bytes);
    }
    #[deprecated(note = "use `fuzz_policy_text`")]
    pub fn policy_text(bytes: &[u8]) {
        crate::fuzz::fuzz_policy_text(bytes);
    }
    #[deprecated(note = "use `fuzz_table_file`")]
    pub fn table_file(bytes: &[u8]) {
        crate::fuzz::fuzz_table_file(bytes);
    }
    #[deprecated(note = "use `fuzz_table_footer`")]
    pub fn table_footer(bytes: &[u8]) {
        crate::fuzz::fuzz_table_footer(bytes);
    }
}

pub mod inspect {
    use crate::inspect::{Finding, WalItem, WalReport};

    pub use crate::inspect::WalItem as LogItem;
    #[deprecated(note = "use `WalReport`")]
    pub type LogReport = WalReport;
    #[deprecated(note = "use `check_segment`")]
    pub fn check_log(bytes: &[u8], visit: impl FnMut(WalItem<'_>)) -> WalReport {
        crate::inspect::check_segment(bytes, visit)
    }
    #[deprecated(note = "use `check_segment_order`")]
    pub fn check_log_order(segments: &[WalReport], floor: u64) -> Vec<(usize, Finding)> {
        crate::inspect::check_segment_order(segments, floor)
    }
}

pub mod read {
    use crate::read::{PrefetchedGroup, VisibleCursor};

    #[deprecated(note = "use `PrefetchedGroup`")]
    pub type Ahead = PrefetchedGroup;
    #[deprecated(note = "use `VisibleCursor`")]
    pub type Visible<E> = VisibleCursor<E>;
}

pub mod table {
    use crate::table::VirtualTable;

    pub use crate::Codec;
    #[deprecated(note = "use `VirtualTable`")]
    pub type TableRef<E> = VirtualTable<E>;
}
