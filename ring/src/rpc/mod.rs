//! What a coordinator can ask a replica ([`Call`]), and what it gets back ([`Reply`]).
//!
//! These and their parts are plain data, below the state machines that send them. They travel as they are
//! between the cores of a node. `coronet_peer` has their bytes between
//! nodes.

mod advertisement;
mod call;
mod client_write;
mod error;
pub mod feed_log;
pub mod inventory;
mod kind;
pub mod listing;
mod note;
pub mod operation;
pub mod register;
pub mod repair_log;
mod reply;
pub mod step;
pub mod sums;
mod write;

pub use advertisement::{Advertisement, RespAddress};
pub use call::{Call, MAX_MONOTONIC_INLINE_BYTES};
pub use client_write::{ClientWrite, Durability, PutOptions, PutRequest};
pub use error::{CoordinationError, ReplicaError};
pub use kind::CallKind;
pub use note::{Note, OwnedNote, strip_note};
pub use reply::Reply;
pub use write::{AppliedWrite, Preface, WriteResult};
