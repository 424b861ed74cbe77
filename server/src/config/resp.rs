//! The settings `resp.*`. Their values are only in [`Config::overrides`], because a further field
//! would break literals of `Config`.

use super::Config;
use super::setting::Setting;

const ALL: &str = "all";
const ATOMIC: &str = "atomic";

pub(super) const TRANSACTIONS: Setting =
    Setting::new("resp.transactions", |_, value| match value.as_str() {
        Some(ALL | ATOMIC) => Ok(()),
        _ => Err(format!("must be {ALL:?} or {ATOMIC:?}")),
    })
    .default(ALL)
    .help("Which Redis transactions run: all, or only the atomic ones, which name one key.");

pub(crate) fn needs_atomic_transactions(config: &Config) -> bool {
    config.find_value(&TRANSACTIONS) == ATOMIC
}
