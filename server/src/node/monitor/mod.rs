//! Monitoring: what a node reports to operators (`docs/operating/MONITORING.md`).
//!
//! A request is observed by the data core that holds its connection. It gets a [`RequestTag`](super::RequestTag) when
//! it arrives, which travels in its reply address. Replies that leave together are recorded
//! together, with the one reading of the clock that their connection takes anyway: in [`requests`]
//! (results and latency), [`hot_keys`] (a sample) and [`slow_log`]. Nothing is allocated per
//! request.
//!
//! The control core serves REPORT and tracks [`health`] and [`core_load`] itself, from its pings.
//! For [`status`] and [`metrics`] the [collector](super::report_collector) gets a [`CoreReport`]
//! from each data core; after 2 s it replies without the cores that are stuck, because that is when
//! operators need the others most.
//!
//! Invariants: a key leaves only as the [`Viewer`] may see it, and masked in the log. Memory is bounded whatever keys, keyspaces and quorums clients name. Observing draws
//! no randomness from the environment and sends no message unless a client requests a report, so it
//! does not change a simulated history.

pub(super) mod concerns;
mod core_load;
pub(super) mod explain;
mod exposition;
mod health;
mod history;
mod hot_keys;
pub(super) mod metrics;
mod replies;
mod report;
mod requests;
mod slow_log;
mod stats;
pub(super) mod status;
mod usage;
mod viewer;

pub(super) use core_load::CpuSample;
pub use health::CoreCondition;
pub(super) use health::Health;
pub(super) use history::{History, find_window};
pub(super) use hot_keys::{CountedKey, HotKeys, LargestValues, Sampler};
pub(super) use replies::{ReplyGroup, RequestResult};
pub use report::CoreReport;
pub(super) use report::{ClusterHealth, ClusterReport, HintBacklog, StoreReport, UsersReport};
pub(super) use requests::RequestStats;
pub(super) use slow_log::SlowLog;
pub(super) use usage::NodeUsage;
pub use viewer::Viewer;
