//! What garbage collection stores; `maintenance::collector` decides when it runs.
//!
//! A write that leaves garbage records a *candidate* in the same batch ([`index`]), so collecting
//! costs in proportion to the deletions, not to the data. The core records the highest dots that
//! it collects ([`collected`]), and each one while nodes are stale ([`forgotten`]).
//!
//! Invariant: an object is collected only if its bytes are still those of its candidate. One that
//! has changed loses only retired actors ([`busy`]).

mod busy;
mod collected;
mod forgotten;
mod index;

pub(super) use busy::DueObject;
pub(super) use collected::CollectedBounds;
pub(super) use forgotten::build_record_range;
pub(in crate::node::shard) use forgotten::{FORGOTTEN_CYCLE, ForgottenRecords};
pub(super) use index::{CANDIDATES, GarbageIndex, ObjectStamp, build_candidate_deletion};
pub(in crate::node::shard) use index::{Candidate, build_cycle_range};
