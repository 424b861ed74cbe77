//! What a connection owes for its refusals in a flood; the intake has the rules.

use coronet_lsm::env::Nanos;

#[derive(Debug, Default)]
pub(in crate::node::shard) struct RestState {
    /// Until then the shell reads the connection in batches.
    pub wary_until: Nanos,
    /// Its refusals extend a rest up to this time.
    pub in_debt_until: Nanos,
    /// Since the last batch was charged.
    pub uncharged: Tally,
}

#[derive(Debug, Default)]
pub(in crate::node::shard) struct Tally {
    pub requests: u64,
    /// So many of them were refused.
    pub refusals: u64,
    pub has_refused_upload: bool,
}
