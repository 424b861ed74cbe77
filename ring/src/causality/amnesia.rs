//! Detects a replica that has lost its own writes.
//!
//! A replica stores a write before it publishes the dot, so no object or context that it
//! receives can contain a newer dot of its own than its copy of the key. If one does, the replica
//! lost data: a failed disk, a restored backup, a copied data directory. Under the same incarnation
//! it would issue those dots again, and other replicas would drop the new writes as already seen.
//! So it must take a new incarnation before it writes anything else.

use thiserror::Error;

use super::context::CausalContext;
use super::dot::Dot;
use crate::ids::Actor;

/// This replica lost writes of its own. It must take a new incarnation, then it may store the
/// incoming object; the partition needs repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Amnesia {
    /// The replica's write counter went back.
    #[error(
        "a replica has write {counter} of this node, which has issued only {issued}: check for a \
         restored or copied data directory",
        counter = dot.counter
    )]
    NeverIssued {
        dot: Dot,
        /// The highest counter that this replica may have issued.
        issued: u64,
    },
    /// The counter is plausible, but the replica's copy of the key lacks the write.
    #[error(
        "a replica has write {counter} of this node, whose own copy ends at {stored}: check this \
         node's disk",
        counter = dot.counter
    )]
    Forgotten {
        dot: Dot,
        /// The highest own counter in the stored copy; 0 without a copy.
        stored: u64,
    },
}

/// Checks a context received from a replica or client against this replica's copy of the key.
/// `issued` is the highest counter that may have been issued: the engine's newest sequence number,
/// which is at least as high as that of any dot.
pub fn detect(
    me: Actor,
    issued: u64,
    stored: Option<&CausalContext>,
    received: &CausalContext,
) -> Result<(), Amnesia> {
    let dot = Dot { actor: me, counter: received.highest(me) };
    if dot.counter > issued {
        return Err(Amnesia::NeverIssued { dot, issued });
    }
    let stored = stored.map_or(0, |context| context.highest(me));
    if dot.counter > stored {
        return Err(Amnesia::Forgotten { dot, stored });
    }
    Ok(())
}
