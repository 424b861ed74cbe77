//! Prints the copysets of docs/internals/MEMBERSHIP.md: those of new clusters, and after series of
//! changes.

use std::collections::BTreeMap;
use std::ops::Range;

use coronet_ring::placement::report::Moves;
use coronet_ring::placement::table::{PlacedNode, PlacementTable, PlacementTableError};
use coronet_ring::{Epoch, NodeId, key_hash};

const PARTITIONS: u32 = 1024;

fn build_nodes(numbers: Range<usize>, racks: usize) -> Vec<PlacedNode> {
    numbers
        .map(|number| PlacedNode {
            id: NodeId(key_hash(&number.to_le_bytes()).into()),
            rack: (number % racks).to_string(),
            weight: 1,
        })
        .collect()
}

/// The growth of all nodes' shares, a lower bound of the moves.
fn count_min_moves(moves: &Moves) -> usize {
    let given = BTreeMap::from_iter(moves.givers.iter().copied());
    moves
        .receivers
        .iter()
        .map(|(node, received)| received.saturating_sub(*given.get(node).unwrap_or(&0)))
        .sum()
}

/// `history`: the nodes of the first placement table and of each later one.
fn print_row(
    name: &str,
    racks: usize,
    mut history: impl Iterator<Item = Range<usize>>,
) -> Result<(), PlacementTableError> {
    let first = build_nodes(history.next().unwrap_or_default(), racks);
    let mut table = PlacementTable::create(Epoch(1), PARTITIONS, 3, first)?;
    let mut worst_ratio = 1.0_f64;
    for numbers in history {
        let next = table.rebalance(Epoch(2), build_nodes(numbers, racks))?;
        let moves = table.count_moves_to(&next);
        worst_ratio = worst_ratio.max(moves.moved as f64 / count_min_moves(&moves) as f64);
        table = next;
    }
    let nodes = table.nodes();
    let peers: usize = nodes.iter().map(|node| table.find_peers(node.id, 3).len()).sum();
    let copysets = table.analyze_copysets();
    println!(
        "| {} | {racks} | {name} | {} | {:.2} % | {:.0} / {} | {worst_ratio:.2} |",
        nodes.len(),
        copysets.count,
        copysets.loss_probability * 100.0,
        peers as f64 / nodes.len() as f64,
        copysets.max_peers,
    );
    Ok(())
}

fn main() -> Result<(), PlacementTableError> {
    println!("| nodes | racks | history | copysets | loss | peers | moves |");
    println!("|---|---|---|---|---|---|---|");
    for (count, racks) in [(30, 3), (99, 3), (100, 10), (32, 4)] {
        print_row("new", racks, std::iter::once(0..count))?;
        print_row("grown", racks, (3..=count).map(|end| 0..end))?;
        let renewal = (0..=2 * count).map(|step| step / 2..count + step.div_ceil(2));
        print_row("renewed", racks, renewal)?;
        print_row("shrunk", racks, (count..=count * 3 / 2).rev().map(|end| 0..end))?;
    }
    Ok(())
}
pub fn run_main() -> std::process::ExitCode { std::process::Termination::report(main()) }
