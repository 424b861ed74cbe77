//! Conditional writes as a client sends them.

mod record;
mod request;

pub use record::RecordValue;
pub use request::{Action, Condition, ConditionalWrite};
