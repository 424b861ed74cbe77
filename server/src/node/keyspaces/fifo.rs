//! What a FIFO policy does with values that are older than it (decision 0093).

use std::time::Duration;

use coronet_lsm::CompactionPolicy;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::{Expiry, ObjectRef};

use super::engine::{COMPACTION, EngineSettings, FIFO_SINCE, normalize_policy};
use crate::node::message::KeyspaceCommand;

/// Never passes, but counts as an expiry in the engine.
const LASTING: Expiry = Expiry(Expiry::NEVER.0 - 1);

/// Under FIFO the engine ends an entry without an expiry by the time of its SSTable, so each copy of
/// it would outlive its source. Every entry that is written therefore gets an expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dating {
    /// See [`FIFO_SINCE`]. A later value lacks an expiry only because a client has removed it.
    pub since: u64,
    /// The time to live and one window.
    pub max_age: Duration,
}

impl Dating {
    /// When the entry of an object ends that does not expire by itself.
    #[cold]
    pub fn date_object(self, object: &ObjectRef<'_>) -> Expiry {
        let written = object.latest_hlc().micros() / 1000;
        if written >= self.since {
            return LASTING;
        }
        // The marker of a touch has the expiry that the touch has removed.
        let expiries = object.siblings().map(|sibling| sibling.expiry);
        let last = expiries.filter(|at| *at != Expiry::NEVER).fold(Expiry(written), Expiry::max);
        let max_age = u64::try_from(self.max_age.as_millis()).unwrap_or(u64::MAX);
        Expiry(last.0.saturating_add(max_age)).min(LASTING)
    }
}

/// Completes a request that sets a policy. One that repeats an inherited policy leaves it so, and a
/// restore names the option itself.
pub fn add_fifo_since(
    request: &mut KeyspaceCommand,
    present: Option<&KeyspaceDefinition>,
    now: u64,
) {
    let named = request.settings.extract_if(.., |(name, _)| name == FIFO_SINCE).last();
    let Some((_, text)) = request.settings.iter().rfind(|(name, _)| name == COMPACTION) else {
        return;
    };
    let policy = normalize_policy(text).parse().ok().filter(CompactionPolicy::is_fifo);
    let old =
        present.filter(|it| !it.dropped).and_then(|it| EngineSettings::parse(&it.options).ok());
    let since = match (named, old) {
        _ if policy.is_none() => None,
        (Some((_, named)), _) => named.parse().ok(),
        (None, None) => Some(0),
        (None, Some(old)) if old.policy == policy => old.fifo_since,
        (None, Some(old)) => old.dating.and(old.fifo_since).or(Some(now)),
    };
    let value = since.map(|since: u64| since.to_string());
    request.settings.push((FIFO_SINCE.to_owned(), value.unwrap_or_default()));
}

#[cfg(test)]
mod tests {
    use coronet_net::codec::KeyspaceAction;

    use super::*;
    use crate::node::keyspaces::{alter_definition, default_keyspace};

    fn alter(old: &KeyspaceDefinition, settings: &str, now: u64) -> KeyspaceDefinition {
        let pairs = settings.split(' ').filter_map(|pair| pair.split_once(':'));
        let settings = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let name = old.name.clone();
        let request = &mut KeyspaceCommand { action: KeyspaceAction::Alter, name, settings };
        add_fifo_since(request, Some(old), now);
        alter_definition(request, old).unwrap()
    }

    #[test]
    fn policy_stays_inherited_until_it_changes() {
        let mut inherited = alter(&default_keyspace(3), "compaction:fifo(ttl=1h,max=1GiB)", 0);
        inherited.options.retain(|(name, _)| name != FIFO_SINCE);
        let new = alter(&default_keyspace(3), "compaction:fifo(ttl=1h)", 5);
        for (old, settings, expected) in [
            (&inherited, "w:all", None),
            (&inherited, "fifo_since:3", None),
            (&inherited, "compaction:fifo(ttl=60m,max=1024mib)", None),
            (&inherited, "compaction:fifo(ttl=1h,max=2GiB)", Some(9)),
            (&new, "compaction:fifo(ttl=2h)", Some(5)),
            (&new, "compaction:fifo(max=1GiB) fifo_since:", None),
            (&new, "compaction:leveled", None),
        ] {
            let settings_now = EngineSettings::parse(&alter(old, settings, 9).options);
            assert_eq!(settings_now.unwrap().fifo_since, expected, "{settings}");
        }
    }
}
