//! The fast path: healthy requests without a state machine, a map entry or an allocation.
//!
//! A data core that has read or written its own copy sends the request in a batch. [`own`] gives it
//! a [`slot`], sends a record to the other replicas, and counts the answers that agree with that
//! copy. On those replicas, [`inbound`] passes the records to the data cores and returns the answers.
//!
//! Records and answers are the messages of the general path. So there is one way out, and each node
//! takes it alone: any other response, a lost link, a timer or a full [`slab`] *promotes* the slot.
//! A general coordinator then starts, adopts the RPCs that are under way and gets the answers so
//! far. A read of a linearizable keyspace starts again instead, as a round.
//!
//! Invariants: a write holds its slot until every replica has answered or it is promoted, which
//! leads to the hints. A promoted request retains its replicas, topology version and cycle. The
//! responses to one RPC are handled in order. Slowness promotes a write only at its timeout or if it
//! holds a [`report`], and a read only for a granted hedge or at its failover. An ordered read hedges from its slot.

mod inbound;
mod own;
mod report;
mod slab;
mod slot;

pub(super) use inbound::{InboundRecords, Origin};
pub(super) use own::{Arrival, OwnRequests};
pub(super) use slab::Slab;
pub(super) use slot::Slot;
