//! Sums what the cores write and store, for status and metrics.

use coronet_lsm::{CompactionPolicy, EngineStats};
use coronet_net::report::{KeyspaceStatus, KeyspaceStorage};
use coronet_ring::KeyspaceId;

use super::exposition::Exposition;
use super::{ClusterReport, CoreReport};
use crate::node::amplification::Usage;
use crate::node::counters::{ClientStats, CoreStats};

pub(crate) struct NodeUsage<'a> {
    node: Usage,
    keyspaces: Vec<KeyspaceUsage<'a>>,
}

struct KeyspaceUsage<'a> {
    name: &'a str,
    policy: Option<&'a CompactionPolicy>,
    memtable_bytes: u64,
    usage: Usage,
}

impl<'a> NodeUsage<'a> {
    pub fn sum(cores: &'a [CoreReport], cluster: &'a ClusterReport) -> Self {
        let mut stats = CoreStats::default();
        let mut clients = ClientStats::default();
        for core in cores {
            stats.add(&core.stats);
            clients.add(&core.store.clients);
        }
        let node = Usage::of_node(&stats, &clients);
        // A new node fills its WAL with zeros once, whatever its keyspaces get.
        let recurring = Usage { wal_bytes: stats.engine.wal_bytes, ..node };
        let unused = EngineStats::default();
        let describe = |(id, name): (&KeyspaceId, &'a String)| {
            let tree = coronet_lsm::KeyspaceId(id.0);
            let stats = stats.keyspaces.get(&tree).unwrap_or(&unused);
            let bytes = clients.keyspaces.get(&tree).copied().unwrap_or_default();
            KeyspaceUsage {
                name,
                policy: cores.iter().find_map(|core| core.store.policies.get(id)),
                memtable_bytes: stats.memtable_bytes,
                usage: Usage::of_keyspace(stats, bytes).with_share_of(&recurring),
            }
        };
        NodeUsage { node, keyspaces: cluster.keyspaces.iter().map(describe).collect() }
    }

    pub(super) fn list_keyspaces(&self) -> Vec<KeyspaceStatus> {
        let describe = |keyspace: &KeyspaceUsage<'_>| KeyspaceStatus {
            name: keyspace.name.to_owned(),
            memtable_bytes: keyspace.memtable_bytes,
            table_bytes: keyspace.usage.table_bytes,
            compaction_debt_bytes: keyspace.usage.compaction_debt_bytes,
            write_amplification: keyspace.usage.write_amplification().unwrap_or_default().total,
        };
        self.keyspaces.iter().map(describe).collect()
    }

    pub fn list_storage(&self) -> Vec<KeyspaceStorage> {
        let describe =
            |KeyspaceUsage { name, policy, usage, .. }: &KeyspaceUsage<'_>| KeyspaceStorage {
                name: (*name).to_owned(),
                compaction: policy.map(ToString::to_string).unwrap_or_default(),
                write_amplification: usage.write_amplification(),
                read_amplification: usage.read_amplification(),
                space_amplification: usage.space_amplification(),
            };
        self.keyspaces.iter().map(describe).collect()
    }

    /// Dividends and divisors, so that a query can choose its window.
    pub fn render_metrics(&self) -> String {
        let mut out = Exposition::default();
        out.start_counter("written_bytes", "Bytes written to the device, by their purpose.");
        for (part, bytes) in self.node.written_parts() {
            out.add_sample(&[("part", part)], bytes);
        }
        let help = "Bytes of keys and values that clients wrote and this node stored.";
        out.start_counter("client_bytes", help).set_value(self.node.client_bytes);
        out.start_counter("keyspace_client_bytes", help);
        for KeyspaceUsage { name, usage, .. } in &self.keyspaces {
            out.add_sample(&[("keyspace", name)], usage.client_bytes);
        }
        out.start_gauge("keyspace_live_bytes", "Estimate of the live keys and values in SSTables.");
        for KeyspaceUsage { name, usage, .. } in &self.keyspaces {
            // Before the first estimate, a 0 would give an infinite space amplification.
            if usage.live_bytes > 0 || usage.table_bytes == 0 {
                out.add_sample(&[("keyspace", name)], usage.live_bytes);
            }
        }
        out.into_text()
    }
}
