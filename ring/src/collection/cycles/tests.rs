//! Rules of the cycles, and an exhaustive search of the ways in which a ghost can travel.

use super::*;

const PLACEMENT: u64 = 1;

fn list_nodes() -> BTreeSet<NodeId> {
    [NodeId(1), NodeId(2)].into()
}

fn start_cluster(cycle: u64, stable_point: u64) -> [Cycles; 2] {
    let horizon = Horizon { cycle: Cycle(cycle), stable_point: Hlc(stable_point) };
    [1, 2].map(|id| Cycles::new(NodeId(id), horizon))
}

fn run_cycle([a, b]: &mut [Cycles; 2], equal_at: [u64; 2]) -> Horizon {
    a.finish_cycle(PLACEMENT, Hlc(equal_at[0]));
    b.finish_cycle(PLACEMENT, Hlc(equal_at[1]));
    a.on_progress(b.me, b.progress());
    a.enter_cycle(a.next_horizon(&list_nodes(), PLACEMENT).unwrap());
    b.on_progress(a.me, a.progress());
    b.enter_cycle(b.horizon_ahead().unwrap());
    b.progress().horizon
}

#[test]
fn cycle_ends_when_all_nodes_have_finished_for_one_placement() {
    let [mut a, mut b] = start_cluster(0, 0);
    a.finish_cycle(2, Hlc(0));
    assert_eq!(a.next_horizon(&list_nodes(), 2), None);
    for placement in 0..=2 {
        b.finish_cycle(placement, Hlc(0));
        a.on_progress(b.me, b.progress());
        assert_eq!(a.next_horizon(&list_nodes(), 2).is_some(), placement == 2);
    }
}

#[test]
fn disturbance_on_one_node_delays_collection_on_all() {
    let mut cluster = start_cluster(10, 0);
    for cycle in 11..30 {
        run_cycle(&mut cluster, [0, 0]);
        let is_quiet = (16..=18).contains(&cycle) || cycle >= 24;
        assert_eq!(
            cluster[0].collectable_cycle(),
            is_quiet.then(|| Cycle(cycle - 6)),
            "in {cycle}"
        );
        if cycle == 18 {
            cluster[1].record_disturbance();
        }
    }
}

#[test]
fn stable_point_moves_back_only_with_all_clocks() {
    let mut cluster = start_cluster(0, 50);
    for (equal_at, expected) in [([60, 900], 60), ([0, 0], 60), ([5, 70], 60), ([6, 7], 6)] {
        assert_eq!(run_cycle(&mut cluster, equal_at).stable_point, Hlc(expected));
    }
}

#[test]
fn garbage_is_fetched_unless_the_peer_reports_none() {
    let mut cluster = start_cluster(10, 0);
    assert!(cluster[0].has_garbage_of(NodeId(2), cluster[0].fetchable_cycle().unwrap()));
    for expected in [true, true, false] {
        run_cycle(&mut cluster, [0, 0]);
        assert_eq!(
            cluster[0].has_garbage_of(NodeId(2), cluster[0].fetchable_cycle().unwrap()),
            expected
        );
    }
}

/// Replicas 0 and 1, fallbacks 2 and 3. Replica 0 has written a tombstone in cycle 0.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Model {
    cycle: [u64; 4],
    is_finished: [bool; 4],
    has_tombstone: [bool; 4],
    has_ghost: [bool; 4],
    /// The newest cycle of a message with the ghost, for any node and for replicas only. Messages
    /// arrive at any later time, and repeatedly.
    copy_in_flight: Option<u64>,
    hint_in_flight: Option<u64>,
    /// Disturbances become known when their node finishes a cycle.
    is_disturbed: [bool; 4],
    disturbed_in: u64,
    has_collected: bool,
}

impl Model {
    fn has_finished(&self, node: usize, cycle: u64) -> bool {
        self.cycle[node] + u64::from(self.is_finished[node]) > cycle
    }

    fn finish_cycle(&mut self, node: usize, collection_delay: u64) {
        let cycle = self.cycle[node];
        if node >= 2 && self.has_ghost[node] {
            self.hint_in_flight = self.hint_in_flight.max(Some(cycle));
            self.has_ghost[node] = false;
        }
        if node == 1 && cycle == FETCH_DELAY {
            self.has_tombstone[1] = true;
            self.has_ghost[1] = false;
        }
        if self.has_tombstone[node] && cycle >= self.disturbed_in + collection_delay {
            self.has_tombstone[node] = false;
            self.has_collected = true;
        }
        if self.is_disturbed[node] {
            self.is_disturbed[node] = false;
            self.disturbed_in = self.disturbed_in.max(cycle);
        }
        self.is_finished[node] = true;
    }

    fn list_successors(&self, node: usize, collection_delay: u64) -> [Model; 3] {
        let mut advanced = self.clone();
        let mut read = self.clone();
        let mut delivered = self.clone();
        let cycle = self.cycle[node];
        if !self.is_finished[node] {
            advanced.finish_cycle(node, collection_delay);
        } else if (0..4).all(|at| self.has_finished(at, cycle)) && cycle < 10 {
            advanced.cycle[node] += 1;
            advanced.is_finished[node] = false;
        }
        if self.has_ghost[node] {
            read.copy_in_flight = self.cycle.into_iter().max();
            read.is_disturbed[node] = node >= 2;
        }
        let newest = self.copy_in_flight.max(self.hint_in_flight.filter(|_| node < 2));
        let is_accepted = newest.is_some_and(|sent| !Cycle(sent).is_outdated_in(Cycle(cycle)));
        delivered.has_ghost[node] |= is_accepted && !self.has_tombstone[node];
        [advanced, read, delivered]
    }
}

fn can_resurrect(collection_delay: u64) -> bool {
    let mut first = Model::default();
    first.has_tombstone[0] = true;
    first.has_ghost[1] = true;
    let mut seen = BTreeSet::new();
    let mut pending = vec![first];
    while let Some(model) = pending.pop() {
        if model.has_collected && model.has_ghost[..2].contains(&true) {
            return true;
        }
        let next = (0..4).flat_map(|node| model.list_successors(node, collection_delay));
        pending.extend(next.filter(|next| seen.insert(next.clone())));
    }
    false
}

#[test]
fn collection_delay_is_the_shortest_that_outlasts_every_ghost() {
    assert!(!can_resurrect(COLLECTION_DELAY));
    assert!(can_resurrect(COLLECTION_DELAY - 1));
}
