//! Conditional writes and linearizable reads of one key.

mod batch;
mod draft;
mod request;

pub use batch::{Batch, BatchStep};
pub use draft::{Draft, StepError};
pub use request::{Action, Condition, ConditionalWrite};
