//! What a Redis says of itself, and whether its keys can be trusted.

use std::collections::BTreeMap;

use redis::{FromRedisValue, Value};

#[derive(Clone, Default)]
pub struct ServerInfo {
    /// `None` if INFO is refused.
    text: Option<String>,
    /// By HELLO, which every user may send.
    has_replica_role: bool,
    /// By HELLO, too.
    has_cluster_mode: bool,
}

impl ServerInfo {
    /// Takes the replies to INFO and HELLO.
    pub fn from_replies(replies: &[Value]) -> ServerInfo {
        let to_text = |reply: &Value| String::from_redis_value_ref(reply).ok();
        let has_text = |reply, text: &str| to_text(reply).is_some_and(|found| found == text);
        let has_pair = |name, value| {
            let mut hello = replies.get(1).and_then(Value::as_map_iter).into_iter().flatten();
            hello.any(|it| has_text(it.0, name) && has_text(it.1, value))
        };
        ServerInfo {
            text: replies.first().and_then(to_text),
            has_replica_role: has_pair("role", "replica"),
            has_cluster_mode: has_pair("mode", "cluster"),
        }
    }

    fn list_fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.text.iter().flat_map(|text| text.lines()).filter_map(|line| line.split_once(':'))
    }

    fn find(&self, name: &str) -> Option<&str> {
        self.list_fields().find(|field| field.0 == name).map(|field| field.1)
    }

    pub fn is_replica(&self) -> bool {
        self.has_replica_role || matches!(self.find("role"), Some("slave" | "replica"))
    }

    pub fn is_in_cluster(&self) -> bool {
        // The Redis port of a Coronet node lists all keys.
        let has_shards = self.find("coronet_version").is_none();
        self.has_cluster_mode || (has_shards && self.find("cluster_enabled") == Some("1"))
    }

    pub fn check_primary(&self) -> Result<(), &'static str> {
        match self.find("master_link_status") {
            _ if !self.is_replica() => Ok(()),
            Some("up") => Ok(()),
            Some(_) => {
                Err("it is a replica without its primary, and may be stale or empty: import \
                            the primary, or if that is lost, promote the replica first")
            }
            None => {
                Err("it is a replica, and does not say whether it has its primary: allow INFO, \
                         or import the primary")
            }
        }
    }

    /// A cursor of SCAN means nothing to another process, which may also have lost keys.
    pub fn check_continuity(&self, first: &ServerInfo) -> Result<(), &'static str> {
        let has_changed = |name| self.find(name) != first.find(name);
        let has_other_primary = self.is_replica() != first.is_replica()
            || (self.is_replica() && has_changed("master_replid"));
        if has_changed("run_id") || has_other_primary {
            Err("it has restarted or failed over during the import: check that it has its keys")
        } else if first.find("run_id").is_none() && !first.is_replica() {
            Err("the connection broke, and only the run_id of INFO rules out a restart: allow INFO")
        } else {
            Ok(())
        }
    }

    /// By the number of the database.
    pub fn count_keys(&self) -> BTreeMap<i64, u64> {
        let counts = self.list_fields().filter_map(|(name, value)| {
            let keys = value.strip_prefix("keys=")?.split(',').next()?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        });
        counts.collect()
    }

    /// Names the keys that a SCAN of this database does not see.
    pub fn list_notes(&self, db: i64) -> Vec<String> {
        let notes = [
            (self.text.is_none(), "Redis refuses INFO: it may have keys in other databases"),
            (self.is_replica(), "this is a replica: it may lack the latest writes of its primary"),
        ];
        let notes = notes.into_iter().filter(|note| note.0).map(|note| note.1.to_owned());
        let others = self.count_keys().into_keys().filter(|other| *other != db);
        let describe = |db| format!("database {db} has keys, too: end the URL with /{db} for them");
        notes.chain(others.map(describe)).collect()
    }
}

/// Whether the node that has sent this reply to CLUSTER NODES, or its primary, has all slots.
pub fn has_all_slots(nodes: &str) -> bool {
    // The fields are id, address, flags, primary, four of the link, and the ranges of slots.
    let lines: Vec<Vec<_>> = nodes.lines().map(|line| line.split(' ').collect()).collect();
    let own = lines.iter().find(|line| line.len() > 3 && line[2].contains("myself"));
    let primary = own.map(|own| if own[3] == "-" { own[0] } else { own[3] });
    lines.iter().any(|line| Some(line[0]) == primary && line.get(8..) == Some(&["0-16383"]))
}
