//! Causality: decides without clocks which write supersedes which, by dotted version vector sets
//! as in Riak.
//!
//! Each write to a key is identified by a [`Dot`](dot::Dot): the issuing replica's actor and a
//! counter. The stored [`Object`](object::Object) holds the siblings, each with its dot, and a
//! [`CausalContext`](context::CausalContext) of all writes it has seen.
//!
//! * **Write** ([`update`]): one replica, the issuing replica, assigns the dot. The write
//!   supersedes the siblings that the client's context covers; the others stay, as concurrent.
//! * **Replicate** ([`merge`]): the other replicas merge the resulting object. A sibling survives
//!   if both copies hold it, or if the copy without it has not seen its dot. Merging is
//!   commutative, associative and idempotent, so order and repetition of messages do not matter,
//!   and copies that have seen the same writes have the same bytes.
//! * **Read** ([`resolve`]): the copies are merged. Siblings of writes that were [`superseded`]
//!   under another dot are skipped; of the others the keyspace's policy selects what the client
//!   sees, all or the newest by [`hlc`]. The client returns the context of its last read or write
//!   with its next write; a write without one is *blind* and creates a sibling.
//!
//! A blind write that replaces may take a [`second_step`], a [`touch`] changes only an expiry, and
//! a [`repetition`] pins its token.
//!
//! Invariants: an actor never issues a dot twice, not even after a deletion or a crash. A replica
//! that lost writes of its own would break this; its node detects that and takes a new
//! incarnation. Nothing is pruned by size or age: a tombstone retains the key's version vector
//! until garbage collection has shown that no copy needs it.
//!
//! Limits: client writes may leave [64 siblings](update::MAX_WRITE_SIBLINGS), merges
//! [1024](object::MAX_SIBLINGS); a context has [256 entries](context::MAX_VECTOR_ENTRIES).

mod ancestry;
pub mod context;
pub mod data_types;
pub mod dot;
pub mod expiry;
pub mod garbage;
pub mod hlc;
pub mod merge;
pub mod object;
mod pinned;
pub mod repetition;
pub mod reservation;
pub mod resolve;
pub mod retired;
pub mod rules;
pub mod second_step;
pub mod superseded;
pub mod token_clock;
pub mod touch;
pub mod update;
pub mod vector;

#[cfg(test)]
mod histories;
#[cfg(test)]
mod retries;
#[cfg(test)]
pub(crate) mod tests;
