//! The Rust API of release 57a38a05, as deprecated aliases (`docs/using/RUST_API.md`).

mod fields;
mod methods;
pub(crate) mod paths;
#[cfg(feature = "release-57a38a05")]
mod replicas_of;
mod wrappers;
