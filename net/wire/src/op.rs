//! Operations of the client protocol.

use std::fmt;

/// An operation; the discriminant is its number on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Op {
    /// Returns the request body unchanged.
    Ping = 1,
    /// Opens a connection: negotiates the version, returns the node's layout and limits.
    Hello = 2,
    Put = 3,
    Get = 4,
    Delete = 5,
    /// Changes a counter, set, register or map.
    Mutate = 22,
    /// Writes an object from a backup.
    Restore = 28,
    /// Lists and reads the files of a checkpoint.
    Checkpoint = 29,
    MultiGet = 6,
    /// Lists the keys that begin with a prefix, in pages.
    List = 7,
    /// Reads the node's counters.
    Stats = 8,
    /// Returns the partition, core and node that a key belongs to.
    Route = 9,
    /// Returns the cluster's nodes and its placement table.
    Topology = 10,
    /// Creates, alters, drops or lists keyspaces.
    Keyspace = 11,
    /// Runs an administrative command on the node: scrub, checkpoint, accept data loss.
    Admin = 12,
    /// Returns what the node knows of its cluster, or changes the cluster's topology.
    Cluster = 13,
    /// Returns health, status or metrics of the node as text.
    Report = 14,
    /// Records the requests that a data core receives, without keys and values.
    Trace = 15,
    /// Returns a page of the change feed.
    Watch = 20,
}

impl Op {
    pub const ALL: [Op; 19] = [
        Op::Ping,
        Op::Hello,
        Op::Put,
        Op::Get,
        Op::Delete,
        Op::Mutate,
        Op::Restore,
        Op::Checkpoint,
        Op::MultiGet,
        Op::List,
        Op::Stats,
        Op::Route,
        Op::Topology,
        Op::Keyspace,
        Op::Admin,
        Op::Cluster,
        Op::Report,
        Op::Trace,
        Op::Watch,
    ];

    /// Returns `None` for a number this version does not know.
    #[inline]
    pub fn from_u8(number: u8) -> Option<Op> {
        Some(match number {
            1 => Op::Ping,
            2 => Op::Hello,
            3 => Op::Put,
            4 => Op::Get,
            5 => Op::Delete,
            6 => Op::MultiGet,
            7 => Op::List,
            8 => Op::Stats,
            9 => Op::Route,
            10 => Op::Topology,
            11 => Op::Keyspace,
            12 => Op::Admin,
            13 => Op::Cluster,
            14 => Op::Report,
            15 => Op::Trace,
            20 => Op::Watch,
            22 => Op::Mutate,
            28 => Op::Restore,
            29 => Op::Checkpoint,
            _ => return None,
        })
    }

    #[inline]
    pub fn to_u8(self) -> u8 {
        self as u8
    }

    /// Name in the protocol specification, such as `MULTI_GET`.
    pub fn name(self) -> &'static str {
        match self {
            Op::Ping => "PING",
            Op::Hello => "HELLO",
            Op::Put => "PUT",
            Op::Get => "GET",
            Op::Delete => "DELETE",
            Op::Mutate => "MUTATE",
            Op::Restore => "RESTORE",
            Op::Checkpoint => "CHECKPOINT",
            Op::MultiGet => "MULTI_GET",
            Op::List => "LIST",
            Op::Stats => "STATS",
            Op::Route => "ROUTE",
            Op::Topology => "TOPOLOGY",
            Op::Keyspace => "KEYSPACE",
            Op::Admin => "ADMIN",
            Op::Cluster => "CLUSTER",
            Op::Report => "REPORT",
            Op::Trace => "TRACE",
            Op::Watch => "WATCH",
        }
    }

    /// Whether the operation uses the keyspace in its request's header; others ignore it.
    pub fn has_keyspace(self) -> bool {
        matches!(
            self,
            Op::Put
                | Op::Get
                | Op::Delete
                | Op::MultiGet
                | Op::List
                | Op::Trace
                | Op::Watch
                | Op::Mutate
                | Op::Restore
        )
    }

    /// Whether the operation changes data, so that a blind retry could apply it twice.
    pub fn is_write(self) -> bool {
        matches!(self, Op::Put | Op::Delete | Op::Mutate | Op::Restore)
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_numbers_round_trip_and_others_are_refused() {
        for op in Op::ALL {
            assert_eq!(Op::from_u8(op.to_u8()), Some(op));
        }
        assert_eq!(Op::from_u8(0), None);
        let known = (0..=u8::MAX).filter_map(Op::from_u8).count();
        assert_eq!(known, Op::ALL.len());
    }
}
