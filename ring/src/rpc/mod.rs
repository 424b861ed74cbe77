//! What a coordinator can ask a replica ([`Call`]), and what it gets back ([`Reply`]).
//!
//! In transit these are a [`ReplicaRequest`](crate::coordinate::message::ReplicaRequest) and a
//! [`ReplicaResponse`](crate::coordinate::message::ReplicaResponse), which are released and cannot
//! grow. So the messages of cluster version 2 travel inside older ones, their *carriers*; only
//! `carriers.rs` knows which. Later messages have a number and share one [`Envelope`].
//!
//! Each end decodes a message once. A carrier rarely says what it holds, so the sender remembers
//! the [`CallKind`] and decodes the reply with it. The nodes in between look only at the kind.
//!
//! Invariants: the bytes of a released message never change (`net/tests/call_bytes.rs`); the
//! encoding moves values, or copies them once; malformed bytes decode to `None`.

mod advertisement;
mod call;
mod carriers;
mod delegation;
mod envelope;
mod kind;
mod refusal;
mod reply;
mod write;

pub use advertisement::{Advertisement, RespAddress};
pub use call::{Call, MAX_MONOTONIC_INLINE_BYTES};
pub use delegation::Coordinated;
pub use envelope::Envelope;
pub use kind::CallKind;
pub use reply::Reply;
pub use write::{AppliedWrite, Copies, OwnedNote, OwnedPreface, WriteResult};
