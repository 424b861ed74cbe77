//! Prints the figures of docs/internals/MEMBERSHIP.md: balance and movement for 3 to 300 nodes.

use coronet_ring::placement::report::{Balance, NodeShare};
use coronet_ring::placement::table::{PlacedNode, PlacementTable};
use coronet_ring::{Epoch, NodeId, PartitionMap, key_hash};

const PARTITIONS: u32 = 4096;
/// Sample size for the share of moved keys.
const SAMPLED_KEYS: u64 = 100_000;

fn build_nodes(count: usize) -> Vec<PlacedNode> {
    let id = |n: usize| NodeId(u128::from(key_hash(&n.to_le_bytes())));
    (0..count)
        .map(|n| PlacedNode { id: id(n), rack: format!("rack {}", n % 3), weight: 1 })
        .collect()
}

fn format_range(balance: &Balance, count: fn(&NodeShare) -> usize) -> String {
    let min = balance.nodes.iter().map(count).min().unwrap_or(0);
    let max = balance.nodes.iter().map(count).max().unwrap_or(0);
    format!("{min} to {max}")
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let map = PartitionMap::new(PARTITIONS, 1)?;
    println!(
        "| nodes | partitions per node | first in list | moved by a join | 1/(S+1) | hash mod N |"
    );
    println!("|---|---|---|---|---|---|");
    for count in [3, 6, 9, 12, 30, 60, 100, 150, 300] {
        let before = PlacementTable::create(Epoch(1), PARTITIONS, 3, build_nodes(count))?;
        let after = before.rebalance(Epoch(2), build_nodes(count + 1))?;
        let mut moved = 0;
        let mut modulo = 0;
        for key in 0..SAMPLED_KEYS {
            let key = key.to_le_bytes();
            let hash = key_hash(&key);
            let partition = map.locate_key(&key);
            let old = before.preference_list(partition, 3);
            moved +=
                after.preference_list(partition, 3).iter().filter(|id| !old.contains(id)).count();
            modulo += u64::from(hash % count as u64 != hash % (count as u64 + 1));
        }
        let balance = before.measure_balance();
        println!(
            "| {count} | {} | {} | {:.2} % | {:.2} % | {:.1} % |",
            format_range(&balance, |node| node.partitions),
            format_range(&balance, |node| node.first),
            moved as f64 * 100.0 / (3 * SAMPLED_KEYS) as f64,
            100.0 / (count + 1) as f64,
            modulo as f64 * 100.0 / SAMPLED_KEYS as f64,
        );
    }
    Ok(())
}
