//! What a coordinator can ask a replica ([`Call`]), and what it gets back ([`Reply`]).
//!
//! They travel as they are between the cores of a node. `coronet_net::peer` has their bytes between
//! nodes.

mod advertisement;
mod call;
mod kind;
mod note;
mod reply;
mod write;

pub use advertisement::{Advertisement, RespAddress};
pub use call::{Call, MAX_MONOTONIC_INLINE_BYTES};
pub use kind::CallKind;
pub use note::{Note, OwnedNote, strip_note};
pub use reply::Reply;
pub use write::{AppliedWrite, Coordinated, Preface, WriteResult};
