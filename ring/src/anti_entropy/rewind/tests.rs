use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::{KeyspaceId, key_hash};

const CHUNK_ENTRIES: usize = 16;

/// The leaf of a key is its lowest byte.
#[derive(Default)]
struct Replica {
    digests: BTreeMap<u32, u64>,
    log: Vec<(u32, u64)>,
    entries_read: usize,
}

impl Replica {
    fn write(&mut self, key: u32, version: usize) {
        let digest = key_hash(format!("{key} {version}").as_bytes());
        let old = self.digests.insert(key, digest).unwrap_or(0);
        self.log.push((key, digest.wrapping_sub(old)));
    }

    fn respond(&mut self, request: &SumsRequest) -> Reply {
        let to_position = |index: usize| LogPosition { chunk: index as u64, offset: 0 };
        let SumsRequest::ReadLog { leaves, before, chunks } = *request else {
            let mut sums = Box::new([0_u64; LEAVES]);
            for (key, digest) in &self.digests {
                sums[*key as usize % LEAVES] = sums[*key as usize % LEAVES].wrapping_add(*digest);
            }
            return Reply::Snapshot(SumsSnapshot {
                sums,
                head: to_position(self.log.len()),
                stamp: 0,
            });
        };
        let end = before.chunk as usize;
        let start = end.saturating_sub(usize::from(chunks) * CHUNK_ENTRIES);
        self.entries_read += end - start;
        let mut page =
            LogPage { next: (start > 0).then(|| to_position(start)), ..LogPage::default() };
        for &(key, delta) in self.log[start..end].iter().rev() {
            let key = &key.to_le_bytes();
            if leaves.contains(key[0]) {
                let entry = LogEntry { keyspace: KeyspaceId::DEFAULT, leaf: key[0], delta, key };
                entry.write(&mut page.entries);
            }
        }
        Reply::LogPage(page)
    }
}

/// Returns the found keys and the unexplained leaves.
fn run_rewind(replicas: &mut [Replica; 2]) -> (BTreeSet<u32>, LeafSet) {
    finish_rewind(Rewind::new(LeafSet::ALL, false), replicas)
}

fn finish_rewind(mut rewind: Rewind, replicas: &mut [Replica; 2]) -> (BTreeSet<u32>, LeafSet) {
    let mut found = BTreeSet::new();
    while let Some((at, request)) = rewind.next_request() {
        rewind.on_reply(replicas[at].respond(&request));
        let held: usize = rewind.pass.leaves.values().flatten().map(|it| it.bytes).sum();
        assert!(held <= MAX_HELD_BYTES);
        while let Some(key) = rewind.pop_key() {
            found.insert(u32::from_le_bytes(key.try_into().unwrap()));
        }
    }
    assert!(rewind.is_done());
    (found, rewind.unexplained())
}

proptest! {
    #[test]
    fn each_differing_key_is_found_or_its_leaf_stays_unexplained(
        writes in vec((0..8_u32, 0..3_u32, 0..6_usize, 0..20_usize), 0..80),
        has_gaps: bool,
    ) {
        let mut replicas = <[Replica; 2]>::default();
        for (version, (high, leaf, missed_by, unlogged_by)) in writes.into_iter().enumerate() {
            for at in (0..2).filter(|at| *at != missed_by) {
                replicas[at].write(high << 8 | leaf, version);
                replicas[at].log.pop_if(|_| has_gaps && at == unlogged_by);
            }
        }
        let (found, unexplained) = run_rewind(&mut replicas);
        prop_assert!(has_gaps || unexplained.is_empty());
        let [ours, theirs] = replicas.map(|replica| replica.digests);
        let mut differing: BTreeSet<_> = ours.keys().chain(theirs.keys()).copied().collect();
        differing.retain(|key| ours.get(key) != theirs.get(key) && !unexplained.contains(*key as u8));
        prop_assert_eq!(found, differing);
    }
}

#[test]
fn writes_before_the_missed_one_cost_nothing() {
    let [small, large] = [1000, 10_000].map(|keys| {
        let mut replicas = <[Replica; 2]>::default();
        replicas.iter_mut().for_each(|replica| (0..keys).for_each(|key| replica.write(key, 0)));
        replicas[1].write(7, 1);
        replicas.iter_mut().for_each(|replica| (8..300).for_each(|key| replica.write(key, 2)));
        assert_eq!(run_rewind(&mut replicas), ([7].into(), LeafSet::default()));
        replicas[0].entries_read + replicas[1].entries_read
    });
    assert_eq!(small, large);
}

#[test]
fn more_missed_writes_than_fit_in_memory_take_several_passes() {
    let mut replicas = <[Replica; 2]>::default();
    (0..70_000).for_each(|key| replicas[0].write(key, 0));
    let (found, unexplained) = run_rewind(&mut replicas);
    assert_eq!((found.len(), unexplained.len()), (70_000, 0));
    assert_eq!(replicas[0].entries_read, 140_000);
}

#[test]
fn leaf_of_a_hot_key_does_not_crowd_out_the_others() {
    let mut replicas = <[Replica; 2]>::default();
    replicas[0].write(1, 0);
    (0..70_000).for_each(|version| replicas[0].write(0, version));
    assert_eq!(run_rewind(&mut replicas), ([1].into(), LeafSet::from_iter([0])));
}

#[test]
fn first_source_lists_the_leaves_of_which_a_replica_has_no_old_copy() {
    let mut replicas = <[Replica; 2]>::default();
    [1, 257, 2, 258, 3].into_iter().for_each(|key| replicas[1].write(key, 0));
    let run = |replicas: &mut _| finish_rewind(Rewind::for_first_source(LeafSet::ALL), replicas);
    assert_eq!(run(&mut replicas), ([].into(), LeafSet::from_iter([1, 2, 3])));
    assert_eq!(replicas[1].entries_read, 0);
    // Leaf 1 is an old copy; leaf 2 has only taken a write since its loss.
    [1, 258].into_iter().for_each(|key| replicas[0].write(key, 0));
    assert_eq!(run(&mut replicas), ([257].into(), LeafSet::from_iter([2, 3])));
}
