//! The settings `resp.*`. Their values are only in [`Config::overrides`], because a further field
//! would break literals of `Config`.

use super::Config;
use super::setting::Setting;
use crate::node::RespSettings;

const ALL: &str = "all";
const ATOMIC: &str = "atomic";
const AS_DEFINED: &str = "as_defined";
const LINEARIZABLE: &str = "linearizable";

pub(super) const TRANSACTIONS: Setting =
    Setting::new("resp.transactions", |_, value| match value.as_str() {
        Some(ALL | ATOMIC) => Ok(()),
        _ => Err(format!("must be {ALL:?} or {ATOMIC:?}")),
    })
    .default(ALL)
    .help("Which Redis transactions run: all, or only the atomic ones, which name one key.");

pub(super) const DATABASES: Setting =
    Setting::new("resp.databases", |_, value| match value.as_str() {
        Some(AS_DEFINED | LINEARIZABLE) => Ok(()),
        _ => Err(format!("must be {AS_DEFINED:?} or {LINEARIZABLE:?}")),
    })
    .default(AS_DEFINED)
    .help(
        "linearizable makes the keyspaces default and db1 to db15 linearizable, for all \
         protocols and on all nodes.",
    );

pub(crate) fn derive_settings(config: &Config) -> RespSettings {
    RespSettings {
        has_chosen_mode: config.overrides.contains_key("cluster.quorum_mode"),
        has_linearizable_databases: config.find_value(&DATABASES) == LINEARIZABLE,
    }
}

pub(crate) fn needs_atomic_transactions(config: &Config) -> bool {
    config.find_value(&TRANSACTIONS) == ATOMIC
}
