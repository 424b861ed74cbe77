//! Conditional writes and linearizable reads of one key: Paxos on the key's own replicas.
//!
//! Each leaf of a keyspace has one [`Register`] on each replica. It names the key of the last
//! round, and holds that round's object until the replica has merged it. A [`Proposer`] runs rounds:
//!
//! | step | a replica | then the proposer |
//! |---|---|---|
//! | prepare | promises to refuse lower ballots; returns its register and its copy of the key | finds the current object (`survey`), tests the condition (`decision`), builds the new object (`action`) |
//! | accept | stores the object in its register | knows that the object is chosen |
//! | commit | merges the object into its copy, and empties the register | replies |
//!
//! Each step needs a majority, and during a move one of both replica sets. A round that changes
//! nothing ends after its first step if all replicas have responded. Otherwise it commits, so that
//! its ballot buries a proposal that it has not seen. The only replica of a key takes all steps of a
//! write at once, under the lock of the key (`LoneRound`), so no plain write comes in between.
//!
//! With one or three replicas, most writes need no proposer: see `direct` and `relay`.
//!
//! A read that has not asked for a round only *looks*: equal copies in the promises of any majority end it,
//! unless a replica has a doubt (`absence`).
//!
//! The operations that wait for a key share one round (`task`). It decides them in turn (`sequence`),
//! each with its own dot, token and verdict, and stores the last object. Mutations in a row share their work (`group`).
//!
//! A write without a condition prepares the proposer's own replica first, and then the rest of a majority.
//! Those replicas only confirm an equal copy, from its summary if it is on disk.
//!
//! Writes that look at no value ask for the *heads* of the copies. If anything of a head would stay in
//! the new object or reach a client, the round ends after its first step, and the next one reads values.
//!
//! Invariants: only a chosen object reaches a copy, where plain requests, repair and the feed find
//! it. A register passes to another key only once a majority has merged its object. Registers are
//! overwritten and never pruned; [`Promises`] only rise; a replica that gains or rebuilds a
//! partition first takes over both (`handover`). Ballots are counters, not times.
//!
//! Decisions 0076, 0087 and 0096 have the reasons. `ring/tests/consensus_model.rs` and
//! `ring/tests/direct_model` check models of the protocol.

mod absence;
mod action;
mod ballots;
mod batch;
mod decision;
mod direct;
mod draft;
#[cfg(test)]
mod duel_tests;
mod group;
mod handover;
mod latest;
mod maxima;
mod partial;
mod promises;
mod proposer;
mod relay;
mod round;
mod script;
mod sequence;
mod survey;
mod task;
#[cfg(test)]
mod tests;
mod votes;

pub use absence::{ABSENCE_MARGIN, ABSENT_HEAD, find_head_to_confirm};
pub use ballots::Ballots;
pub use batch::{Batch, BatchStep};
pub use coronet_model::conditional::{Action, Condition, ConditionalWrite, RecordValue};
pub use direct::{Decider, DirectEffect, MAX_DIRECT_REPLICAS};
pub use draft::{Draft, StepError};
pub(crate) use handover::Handover;
pub use promises::Promises;
pub use proposer::Proposer;
pub use proposer::{QUEUE_TIMEOUT, Succession, find_leader};
pub use relay::{Move, Relay};
pub use round::World;
pub use script::{ScriptAccess, ScriptCall, ScriptForm, ScriptInput, ScriptResult, ScriptRunner};
pub use sequence::Decisions;
pub use task::Fate;
