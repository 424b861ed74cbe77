//! Keeps scripts for the `coronet` of release 57a38a05 working (`docs/UPGRADING.md`).
//!
//! JSON always has the old members after the new ones ([`json`]). Where that release and 4d45d51d
//! contradict each other, a [`switch`] chooses. [`bench`](mod@bench) reads its saved reports.

pub mod bench;
pub mod json;
pub mod switch;
