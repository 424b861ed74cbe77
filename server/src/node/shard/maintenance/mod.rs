//! The background work of a data core, one struct per job.
//!
//! | struct | job | owns |
//! |---|---|---|
//! | [`Handoff`] | delivers hints | the progress and backoff of each target |
//! | [`Cleanup`] | deletes objects that this node does not serve | the running sweep |
//! | [`Collector`] | collects garbage, once per cycle | how far it has collected |
//! | [`DamageRepair`] | drops damaged keys that other replicas can restore | the running repair |
//! | [`LiveBytesEstimator`] | samples SSTables for the space amplification | its pause |
//! | [`KeySampler`] | counts keys for INFO | the last samples, and its pause |
//! | [`AdminTasks`] | executes the commands of an operator | nothing |
//!
//! A message of the control core or a tick starts a task. The collector uses the cleanup, which
//! asks the handoff what is still to be delivered.
//!
//! Invariant: these structs decide what changes and when; the store makes each change.

mod admin;
mod cleanup;
mod collector;
mod damage_repair;
mod handoff;
mod key_samples;
mod live_bytes;
mod sweeper;

pub(super) use admin::AdminTasks;
pub(super) use cleanup::Cleanup;
pub(super) use collector::Collector;
pub(super) use damage_repair::DamageRepair;
pub(super) use handoff::Handoff;
pub(super) use key_samples::KeySampler;
pub(super) use live_bytes::LiveBytesEstimator;
pub(super) use sweeper::Sweeper;
