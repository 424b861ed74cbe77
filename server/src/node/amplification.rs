//! Write, read and space amplification, for the counters, the metrics, the page and all tools.
//!
//! | amplification | what | per |
//! |---|---|---|
//! | write | bytes written to the device | byte of keys and values that clients wrote |
//! | read | SSTables probed | point read |
//! | space | bytes of SSTables and blob files | byte of live keys and values in them |
//!
//! Each is that of one replica: the divisors count a key on every node that stores it. The metadata
//! of an object is in no divisor.

use coronet_lsm::EngineStats;
use coronet_net::report::WriteAmplification;
use coronet_ring::KeyspaceId;

use super::counters::{ClientBytes, ClientStats, CoreStats};

/// Declares each field once, for the struct and for its names in STATS.
macro_rules! usage {
    (
        counters { $($(#[$counter_doc:meta])* $counter:ident,)* }
        gauges { $($(#[$gauge_doc:meta])* $gauge:ident,)* }
    ) => {
        /// What a node or a keyspace has written, read and stored, since the start or in a window.
        #[derive(Debug, Clone, Copy, Default, PartialEq)]
        pub struct Usage {
            $($(#[$counter_doc])* pub $counter: u64,)*
            $($(#[$gauge_doc])* pub $gauge: u64,)*
        }

        impl Usage {
            pub const GAUGES: &[&str] = &[$(stringify!($gauge),)*];

            pub(super) fn fields(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($counter), self.$counter),)* $((stringify!($gauge), self.$gauge),)*]
                    .into_iter()
            }

            fn read_fields(get: impl Fn(&str) -> u64) -> Usage {
                Usage {
                    $($counter: get(stringify!($counter)),)*
                    $($gauge: get(stringify!($gauge)),)*
                }
            }

            /// The growth of the counters since `before`, with the present gauges.
            #[must_use]
            pub fn since(&self, before: &Usage) -> Usage {
                Usage { $($counter: self.$counter.saturating_sub(before.$counter),)* ..*self }
            }
        }
    };
}

usage! {
    counters {
        /// Keys and values that clients wrote.
        client_bytes,
        /// The same as the engine got them: with versions, tokens and siblings.
        user_bytes,
        /// With padding and preallocation.
        wal_bytes,
        flush_bytes,
        compaction_write_bytes,
        /// Manifests, and the SSTables of the node's own records such as hints and the repair log.
        metadata_bytes,
        gets,
        table_probes,
    }
    gauges {
        compaction_debt_bytes,
        table_bytes,
        live_bytes,
    }
}

impl Usage {
    /// The group of counters in STATS that has the usage of the node.
    pub const GROUP: &str = "usage";

    pub(super) fn of_node(stats: &CoreStats, clients: &ClientStats) -> Usage {
        let mut bytes = ClientBytes { written: clients.dropped_bytes, live: 0 };
        for keyspace in clients.keyspaces.values() {
            bytes.written += keyspace.written;
            bytes.live += keyspace.live;
        }
        let engine = &stats.engine;
        let mut usage = Usage {
            wal_bytes: engine.wal_bytes + engine.wal_preallocated_bytes,
            metadata_bytes: engine.manifest_bytes,
            ..Usage::of_keyspace(engine, bytes)
        };
        let internal =
            coronet_lsm::KeyspaceId(1)..coronet_lsm::KeyspaceId(KeyspaceId::FIRST_NAMED.0);
        for (_, records) in stats.keyspaces.range(internal) {
            usage.user_bytes -= records.user_bytes;
            usage.flush_bytes -= records.flush_bytes;
            usage.compaction_write_bytes -= records.compaction_write_bytes;
            usage.metadata_bytes += records.flush_bytes + records.compaction_write_bytes;
        }
        usage
    }

    /// Lacks WAL and metadata; see [`Usage::with_share_of`].
    pub(super) fn of_keyspace(stats: &EngineStats, clients: ClientBytes) -> Usage {
        Usage {
            client_bytes: clients.written,
            user_bytes: stats.user_bytes,
            wal_bytes: 0,
            flush_bytes: stats.flush_bytes,
            compaction_write_bytes: stats.compaction_write_bytes,
            metadata_bytes: 0,
            gets: stats.gets,
            table_probes: stats.table_probes,
            compaction_debt_bytes: stats.compaction_debt_bytes,
            table_bytes: stats.table_bytes,
            live_bytes: clients.live,
        }
    }

    /// Reads the group [`Usage::GROUP`] or `keyspace.ID` of STATS. `None` for a node of a release
    /// before 0.2.0.
    pub fn from_counters(group: &str, get: impl Fn(&str) -> Option<u64>) -> Option<Usage> {
        get(&format!("{group}.client_bytes"))?;
        Some(Usage::read_fields(|name| get(&format!("{group}.{name}")).unwrap_or(0)))
    }

    /// Charges a keyspace with WAL and metadata, which all share, by its part of the node's writes.
    #[must_use]
    pub fn with_share_of(self, node: &Usage) -> Usage {
        let share = divide(self.user_bytes, node.user_bytes).unwrap_or(0.0);
        Usage {
            wal_bytes: (node.wal_bytes as f64 * share) as u64,
            metadata_bytes: (node.metadata_bytes as f64 * share) as u64,
            ..self
        }
    }

    /// Counts the growth of the compaction debt in a window as written, so that a compaction counts
    /// when it becomes due and not when it runs.
    #[must_use]
    pub fn with_debt_since(self, before: &Usage) -> Usage {
        let due = self.compaction_write_bytes + self.compaction_debt_bytes;
        Usage { compaction_write_bytes: due.saturating_sub(before.compaction_debt_bytes), ..self }
    }

    /// The parts of the bytes written to the device, by name.
    pub fn written_parts(&self) -> [(&'static str, u64); 4] {
        [
            ("wal", self.wal_bytes),
            ("flushes", self.flush_bytes),
            ("compactions", self.compaction_write_bytes),
            ("metadata", self.metadata_bytes),
        ]
    }

    pub fn device_bytes(&self) -> u64 {
        self.written_parts().into_iter().map(|(_, bytes)| bytes).sum()
    }

    /// `bytes` per byte of keys and values that clients wrote; `None` without writes.
    pub fn per_client_byte(&self, bytes: u64) -> Option<f64> {
        divide(bytes, self.client_bytes)
    }

    pub fn write_amplification(&self) -> Option<WriteAmplification> {
        Some(WriteAmplification {
            total: self.per_client_byte(self.device_bytes())?,
            wal: self.per_client_byte(self.wal_bytes)?,
            flushes: self.per_client_byte(self.flush_bytes)?,
            compactions: self.per_client_byte(self.compaction_write_bytes)?,
            metadata: self.per_client_byte(self.metadata_bytes)?,
        })
    }

    pub fn read_amplification(&self) -> Option<f64> {
        divide(self.table_probes, self.gets)
    }

    pub fn space_amplification(&self) -> Option<f64> {
        divide(self.table_bytes, self.live_bytes)
    }
}

fn divide(dividend: u64, divisor: u64) -> Option<f64> {
    (divisor > 0).then(|| dividend as f64 / divisor as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_stats(user_bytes: u64, flush_bytes: u64, compaction_write_bytes: u64) -> EngineStats {
        EngineStats { user_bytes, flush_bytes, compaction_write_bytes, ..EngineStats::default() }
    }

    #[test]
    fn parts_add_up_to_the_device_bytes_and_keyspaces_share_the_wal() {
        let mut stats = CoreStats::default();
        let repair_log = coronet_lsm::KeyspaceId(6);
        let [first, second] = [0, 99].map(coronet_lsm::KeyspaceId);
        stats.keyspaces.insert(first, build_stats(300, 200, 600));
        stats.keyspaces.insert(second, build_stats(100, 100, 0));
        stats.keyspaces.insert(repair_log, build_stats(50, 10, 20));
        stats.keyspaces.values().for_each(|keyspace| stats.engine.add(keyspace));
        stats.engine.wal_bytes = 700;
        stats.engine.wal_preallocated_bytes = 100;
        stats.engine.manifest_bytes = 10;
        let bytes = ClientBytes { written: 100, live: 0 };
        let keyspaces = [(first, bytes), (second, bytes)].into();
        let node = Usage::of_node(&stats, &ClientStats { keyspaces, ..ClientStats::default() });
        assert_eq!(node.device_bytes(), stats.engine.device_bytes());
        let parts = |usage: Usage| {
            let it = usage.write_amplification().unwrap();
            [it.total, it.wal, it.flushes, it.compactions, it.metadata]
        };
        assert_eq!(parts(node), [8.7, 4.0, 1.5, 3.0, 0.2]);
        let keyspace = Usage::of_keyspace(&stats.keyspaces[&first], bytes).with_share_of(&node);
        assert_eq!(parts(keyspace), [14.3, 6.0, 2.0, 6.0, 0.3]);
    }

    #[test]
    fn compaction_counts_in_the_window_in_which_it_became_due() {
        let reading = |compaction_write_bytes, compaction_debt_bytes| Usage {
            compaction_write_bytes,
            compaction_debt_bytes,
            ..Usage::default()
        };
        let readings = [reading(100, 0), reading(110, 50), reading(170, 0)];
        let count = |[before, after]: &[Usage; 2]| {
            after.since(before).with_debt_since(before).compaction_write_bytes
        };
        assert_eq!(readings.array_windows().map(count).collect::<Vec<_>>(), [60, 10]);
    }
}
