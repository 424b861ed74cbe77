//! The causality of [`coronet_model`], and the rules of it that only nodes need.

pub mod amnesia;
pub mod apply;
pub mod horizon;
#[cfg(test)]
mod kv679;
pub mod replacement;
pub mod restore;

pub use coronet_model::causality::*;
