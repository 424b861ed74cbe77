//! Conditional writes and linearizable reads of one key.

mod request;

pub use request::{Action, Condition, ConditionalWrite};
