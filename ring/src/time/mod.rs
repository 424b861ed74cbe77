//! The cluster time, which every node uses in place of its own wall clock.
//!
//! A node asks the others for their clocks ([`ClockMessage`]), and [`ClusterClock`] chooses the
//! time from their responses:
//!
//! 1. If the clocks of a majority of the nodes are within 1 s of the median, the median is the
//!    time, which is then *confirmed*. A node follows a step of the median once it has lasted for a
//!    minute or another node has followed it.
//! 2. Without such a majority, a confirmed time runs on by the monotonic clock. A node that starts
//!    takes it from the others.
//! 3. Nodes without any confirmed time use the median of their clocks, of two the earlier one: a
//!    late expiry is safer than an early one.
//!
//! A response shows that a clock had some value between the sending of the query and the arrival of
//! the response. An estimate changes only as far as such an interval requires, so delay alone never
//! moves it, and nodes with equal clocks each use exactly their own.

mod clock;
mod message;
#[cfg(test)]
mod tests;

pub use clock::{ClusterClock, TimeBase};
pub use coronet_model::causality::hlc::MAX_OFFSET_MICROS;
pub use message::{ClockMessage, ClockResponse};
