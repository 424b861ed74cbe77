//! Garbage collection: decides when a replica may forget a deletion.
//!
//! A tombstone exists to reject old copies of the values that it superseded, the *ghosts*. So does
//! the vector entry of a retired actor. Both are [`garbage`] once no ghost is left on any replica,
//! on any fallback or in any message.
//!
//! The nodes establish that without clocks, in numbered [`cycles`]. The next cycle begins when
//! every node has finished the present one, so two nodes differ by at most one. Each request
//! carries the cycle in which its object was read, and a node refuses it two cycles later. For a
//! tombstone that is written in cycle `c`:
//!
//! | cycle | what happens |
//! |---|---|
//! | c + 1 | the last nodes stop recording garbage under `c` |
//! | c + 2 | every replica fetches the garbage of `c` that it lacks: no replica has a ghost |
//! | c + 3 | the last ghosts that were read from replicas may arrive at fallbacks |
//! | c + 4 | every fallback hands its copies off and deletes them |
//! | c + 5 | the last ghosts that were read from fallbacks may arrive at replicas |
//! | c + 6 | every replica forgets the tombstone |
//!
//! A *disturbance* may revive a ghost: a fallback serves its copy, a replica loses data,
//! a partition moves. Nothing is collected for six cycles after one.
//!
//! The *stable point* is a time at which anti-entropy found all replicas equal. Only garbage older
//! than it is collected. A replica whose disk went back in time recognizes its ghosts by the dots
//! that the others have [`collected`], among the values that its loss may have uncovered.
//!
//! The cycles continue without a *stale* node. Meanwhile each replica records the dots that it
//! collects. When the node returns, the cycles pause until it has dropped the values whose
//! dots are [`forgotten`].
//!
//! Invariant: a complete replica never discards a value. A late message is refused, not dropped.

pub mod collected;
pub mod cycles;
pub mod forgotten;
