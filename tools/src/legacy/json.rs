//! The JSON members of release 57a38a05, printed after their successors.

use std::collections::BTreeMap;

use coronet_lsm::inspect::ManifestItem;
use serde::ser::Error;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use crate::common::json_bytes::JsonBytes;

/// Each old member of an object and its successor.
type Renamed = &'static [(&'static str, &'static str)];

pub const GET: Renamed = &[("versions", "siblings")];
pub const STATUS: Renamed = &[("replicas_asked", "replicas_configured")];
/// Also for the plan inside it.
pub const RING: Renamed = &[
    ("replicas_asked", "replicas_configured"),
    ("off_quota", "max_quota_gap"),
    ("short", "under_replicated"),
    ("change", "plan"),
];
pub const DATADIR_VERIFY: Renamed = &[("folder", "directory")];
pub const DATADIR_DUMP: Renamed =
    &[("founding", "bootstrap_settings"), ("standing", "status"), ("places", "replicas")];
const MANIFEST: Renamed = &[
    ("log_floor", "wal_floor"),
    ("lost_ranges", "quarantined_ranges"),
    ("lost", "quarantined_in"),
];
pub(super) const STORAGE: Renamed = &[
    ("log_bytes", "wal_bytes"),
    ("log_fill_bytes", "wal_preallocated_bytes"),
    ("delayed_ms", "write_delay_ms"),
    ("stalled_ms", "write_stall_ms"),
    ("paced_ms", "compaction_paced_ms"),
];

/// The members of two objects as one, in their order.
#[derive(Serialize)]
struct Joined<A, B> {
    #[serde(flatten)]
    new: A,
    #[serde(flatten)]
    old: B,
}

struct Extended<T> {
    object: T,
    renamed: Renamed,
}

impl<T: Serialize> Serialize for Extended<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut members = serde_json::to_value(&self.object).map_err(S::Error::custom)?;
        let old = self.renamed.iter().filter_map(|&(old, successor)| {
            Some((old.to_owned(), members.get_mut(successor)?.take()))
        });
        Joined { new: &self.object, old: old.collect::<Map<_, _>>() }.serialize(to)
    }
}

/// `object`, with the old name of each renamed member that it has.
pub fn extend(renamed: Renamed, object: impl Serialize) -> impl Serialize {
    Extended { object, renamed }
}

/// A line of `ls`. [`extend`] would encode each key twice.
pub fn extend_listed_key(line: impl Serialize, siblings: u16) -> impl Serialize {
    #[derive(Serialize)]
    struct Old {
        versions: u16,
    }
    Joined { new: line, old: Old { versions: siblings } }
}

pub fn write_health<S: Serializer>(health: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    extend(&[("whole", "complete")], health).serialize(to)
}

pub fn write_shares<S: Serializer>(shares: &[impl Serialize], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(shares.iter().map(|share| extend(&[("held", "partitions")], share)))
}

pub fn write_plan<S: Serializer>(plan: &Option<impl Serialize>, to: S) -> Result<S::Ok, S::Error> {
    plan.as_ref().map(|plan| extend(RING, plan)).serialize(to)
}

pub fn write_storage<S: Serializer>(
    storage: &Option<impl Serialize>,
    to: S,
) -> Result<S::Ok, S::Error> {
    storage.as_ref().map(|storage| extend(STORAGE, storage)).serialize(to)
}

/// Nodes gossip no heartbeats, so the view has counted none.
pub fn write_member<S: Serializer>(member: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    Joined { new: member, old: json!({"beat": 0}) }.serialize(to)
}

/// Extends the lines of one manifest, in their order.
#[derive(Default)]
pub struct ManifestLines {
    /// The uid of each SSTable that was added, by its number.
    uids: BTreeMap<u64, u64>,
}

impl ManifestLines {
    /// `item` is the source of `line`; the summary has none.
    pub fn extend<T: Serialize>(
        &mut self,
        item: Option<&ManifestItem<'_>>,
        line: T,
    ) -> impl Serialize + use<T> {
        Joined { new: extend(MANIFEST, line), old: item.and_then(|item| self.derive_members(item)) }
    }

    /// The old members whose values differ from those of their successors.
    fn derive_members(&mut self, item: &ManifestItem<'_>) -> Option<Value> {
        match *item {
            ManifestItem::Added { id, uid, .. } => {
                self.uids.insert(id.0, uid.0);
                None
            }
            ManifestItem::Quarantined { start, end, .. } => {
                // `end` is exclusive: usually the last key and a zero, and an upper bound otherwise.
                let last = end.strip_suffix(&[0]).unwrap_or(end);
                Some(json!({"first": JsonBytes::of(start), "last": JsonBytes::of(last)}))
            }
            ManifestItem::AcceptedLoss { table, .. } => {
                Some(json!({"given_up": self.uids.get(&table.0).map(|uid| format!("{uid:016x}"))}))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use coronet_lsm::{KeyspaceId, TableId, TableUid};

    use super::*;

    #[test]
    fn accepted_loss_names_its_table_by_uid() {
        let (keyspace, id, uid) = (KeyspaceId(0), TableId(7), TableUid(0xab));
        let mut lines = ManifestLines::default();
        let added =
            ManifestItem::Added { keyspace, level: 0, run: 1, id, uid, first: b"a", last: b"b" };
        lines.extend(Some(&added), ());
        let loss = ManifestItem::AcceptedLoss { keyspace, table: id, offset: 0 };
        let line = serde_json::to_string(&lines.extend(Some(&loss), json!({"offset": 0})));
        assert_eq!(line.unwrap(), r#"{"offset":0,"given_up":"00000000000000ab"}"#);
    }
}
