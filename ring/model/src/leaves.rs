//! The sums of a partition replica, which show whether two replicas hold the same values.
//!
//! A leaf has two. The *lasting* sum covers the values that never expire, and follows from the data
//! alone; regions compare it. The *full* sum also covers expiring
//! values and tombstones, and retains them when they vanish. So replicas that forget those at
//! different times still have equal sums.

use std::ops::{BitOr, RangeInclusive, Sub};

use coronet_probe::{Bug, seeded};

use crate::bytes::Reader;
use crate::causality::dot::Dot;
use crate::causality::object::{ObjectRef, SiblingRef};
use crate::hash::key_hash;

/// Leaves per partition: one for each value of a hash byte.
pub const LEAVES: usize = 256;

/// The lasting sums are stored in the engine's group with the number of the partition. What the
/// full sums have beyond them is in the group that also has this bit.
pub const TRANSIENT_GROUPS: u16 = 1 << 15;

/// One sum per leaf.
pub type LeafSums = [u64; LEAVES];

/// The leaf of a key with this hash: its lowest byte. The highest bits select the partition.
pub fn leaf_of(hash: u64) -> u8 {
    hash as u8
}

/// Splits keys into groups that can be written at once. Ordered writes of one leaf compete, so a group
/// has at most one key of each.
pub fn split_into_waves(keys: impl IntoIterator<Item = Vec<u8>>) -> Vec<Vec<Vec<u8>>> {
    let (mut waves, mut counts) = (Vec::<Vec<_>>::new(), [0; LEAVES]);
    for key in keys {
        let count = &mut counts[usize::from(leaf_of(key_hash(&key)))];
        *count += 1;
        waves.resize_with(waves.len().max(*count), Vec::new);
        waves[*count - 1].push(key);
    }
    waves
}

/// Wraps on overflow. Replicas with equal totals skip the exchange of their 256 sums.
pub fn sum_leaves(sums: &LeafSums) -> u64 {
    sums.iter().fold(0, |sum, leaf| sum.wrapping_add(*leaf))
}

/// The wrapping difference `ours - theirs` of each leaf.
pub fn subtract_sums(ours: &LeafSums, theirs: &LeafSums) -> Box<LeafSums> {
    let difference = |leaf: usize| match leaf % 2 == 1 && seeded(Bug::LeafNotCompared) {
        true => 0,
        false => ours[leaf].wrapping_sub(theirs[leaf]),
    };
    Box::new(std::array::from_fn(difference))
}

/// What the object of the key with this hash adds to the sum of its leaf. An undecodable object
/// adds 0.
pub fn compute_contribution(hash: u64, object: Option<&[u8]>) -> u64 {
    let Some(Ok(object)) = object.map(ObjectRef::decode) else { return 0 };
    sum_lasting_dots(hash, &object)
}

/// [`compute_contribution`] of a decoded object.
#[inline]
pub fn sum_lasting_dots(hash: u64, object: &ObjectRef<'_>) -> u64 {
    if let Some(dot) = object.find_lasting_dot() {
        return hash_dot(hash, dot);
    }
    sum_dots(hash, object, |sibling| {
        // Beside a value, a typed tombstone changes what readers see, and is never collected.
        sibling.is_lasting()
            && (!sibling.tombstone || (sibling.typed && object.has_lasting_value()))
    })
}

/// Identifies the siblings of an object that have not expired; 0 once the object has. `now`:
/// milliseconds since the Unix epoch.
///
/// Includes tombstones: a new replica without them would accept deleted values from a late hint.
/// An object that outlasts all its siblings counts as one, with their dots: it also has the tokens
/// by which a repeated write is recognized.
pub fn compute_digest(hash: u64, object: &[u8], now: u64) -> u64 {
    let Ok(object) = ObjectRef::decode(object) else { return 0 };
    sum_live_dots(hash, &object, now)
}

fn sum_live_dots(hash: u64, object: &ObjectRef<'_>, now: u64) -> u64 {
    match sum_dots(hash, object, |sibling| !sibling.expiry.has_passed(now)) {
        0 if !object.expiry().has_passed(now) => sum_dots(hash, object, |_| true),
        digest => digest,
    }
}

/// What an object, or a write, adds to the two sums of its leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Contribution {
    /// See [`compute_contribution`].
    pub lasting: u64,
    /// See [`compute_digest`].
    pub full: u64,
}

impl Contribution {
    /// `now`: milliseconds since the Unix epoch; not called if all siblings are lasting values.
    #[inline(always)]
    pub fn of(hash: u64, object: &ObjectRef<'_>, now: impl FnOnce() -> u64) -> Self {
        if let Some(dot) = object.find_lasting_dot() {
            let lasting = hash_dot(hash, dot);
            return Contribution { lasting, full: lasting };
        }
        Self::of_siblings(hash, object, now)
    }

    #[inline(never)]
    fn of_siblings(hash: u64, object: &ObjectRef<'_>, now: impl FnOnce() -> u64) -> Self {
        let lasting = sum_lasting_dots(hash, object);
        let has_only_values = object.siblings().all(|it| it.is_lasting() && !it.tombstone);
        let full = if has_only_values { lasting } else { sum_live_dots(hash, object, now()) };
        Contribution { lasting, full }
    }
}

impl Sub for Contribution {
    type Output = Contribution;

    #[inline]
    fn sub(self, other: Contribution) -> Contribution {
        let lasting = self.lasting.wrapping_sub(other.lasting);
        Contribution { lasting, full: self.full.wrapping_sub(other.full) }
    }
}

fn sum_dots(hash: u64, object: &ObjectRef<'_>, includes: impl Fn(&SiblingRef<'_>) -> bool) -> u64 {
    let siblings = object.current().filter(includes);
    siblings.fold(0, |sum, sibling| sum.wrapping_add(hash_dot(hash, sibling.dot)))
}

#[inline]
fn hash_dot(hash: u64, dot: Dot) -> u64 {
    let mut bytes = [0; 24];
    bytes[..8].copy_from_slice(&hash.to_le_bytes());
    bytes[8..16].copy_from_slice(&dot.actor.0.to_le_bytes());
    bytes[16..].copy_from_slice(&dot.counter.to_le_bytes());
    key_hash(&bytes)
}

/// A bitmap with one bit per leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeafSet([u64; LEAVES / 64]);

impl LeafSet {
    pub const ALL: LeafSet = LeafSet([u64::MAX; LEAVES / 64]);

    fn select(is_selected: impl Fn(usize) -> bool) -> Self {
        let mut set = LeafSet::default();
        for leaf in (0..LEAVES).filter(|leaf| is_selected(*leaf)) {
            set.0[leaf / 64] |= 1 << (leaf % 64);
        }
        set
    }

    pub fn from_range(leaves: RangeInclusive<u8>) -> Self {
        let (first, end) = (u32::from(*leaves.start()), u32::from(*leaves.end()) + 1);
        LeafSet([0, 64, 128, 192].map(|base| {
            let from = |leaf: u32| u64::MAX.unbounded_shl(leaf.saturating_sub(base));
            from(first) & !from(end)
        }))
    }

    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(move |leaf| self.contains(*leaf))
    }

    pub fn without(self, other: LeafSet) -> LeafSet {
        LeafSet(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }

    pub fn find_differing(differences: &LeafSums) -> Self {
        LeafSet::select(|leaf| differences[leaf] != 0)
    }

    /// The leaves that have differed in two comparisons.
    pub fn find_differing_twice(first: &LeafSums, second: &LeafSums) -> Self {
        LeafSet::select(|leaf| first[leaf] != 0 && second[leaf] != 0)
    }

    /// The leaves that have differed in two comparisons, and by the same difference.
    pub fn find_unchanged(first: &LeafSums, second: &LeafSums) -> Self {
        LeafSet::select(|leaf| first[leaf] != 0 && second[leaf] == first[leaf])
    }

    /// Sets the sums of all other leaves to zero.
    pub fn retain(&self, sums: &mut LeafSums) {
        let others = (0..=u8::MAX).zip(sums).filter(|(leaf, _)| !self.contains(*leaf));
        others.for_each(|(_, sum)| *sum = 0);
    }

    pub fn contains(&self, leaf: u8) -> bool {
        self.0[usize::from(leaf) / 64] >> (leaf % 64) & 1 == 1
    }

    pub fn contains_all(&self, other: LeafSet) -> bool {
        *self | other == *self
    }

    pub fn contains_key(&self, key: &[u8]) -> bool {
        *self == LeafSet::ALL || self.contains(leaf_of(key_hash(key)))
    }

    pub fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// 32 bytes; leaf `n` is bit `n % 8` of byte `n / 8`.
    pub fn write(&self, into: &mut Vec<u8>) {
        self.0.iter().for_each(|word| into.extend_from_slice(&word.to_le_bytes()));
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut words = [0; LEAVES / 64];
        for word in &mut words {
            *word = reader.u64()?;
        }
        Some(LeafSet(words))
    }
}

impl FromIterator<u8> for LeafSet {
    fn from_iter<I: IntoIterator<Item = u8>>(leaves: I) -> Self {
        let mut set = LeafSet::default();
        leaves.into_iter().for_each(|leaf| set.0[usize::from(leaf) / 64] |= 1 << (leaf % 64));
        set
    }
}

impl BitOr for LeafSet {
    type Output = LeafSet;

    fn bitor(self, other: LeafSet) -> LeafSet {
        LeafSet(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::causality::hlc::Hlc;
    use crate::causality::merge::merge_all;
    use crate::causality::tests::write_object;
    use crate::causality::update::Change;
    use crate::ids::Actor;

    #[test]
    fn range_has_exactly_its_leaves() {
        for (first, last) in (0..=255).flat_map(|first| (0..=255).map(move |last| (first, last))) {
            assert_eq!(LeafSet::from_range(first..=last), (first..=last).collect());
        }
    }

    /// One of three replicas writes or deletes a key, or merges the copy of another one.
    #[derive(Debug, Clone)]
    struct Step {
        key: u8,
        replica: usize,
        /// Merges the copy of this replica.
        source: Option<usize>,
        is_delete: bool,
        is_blind: bool,
        ttl: Option<u64>,
    }

    fn generate_step() -> impl Strategy<Value = Step> {
        let source = proptest::option::of(0..3_usize);
        let ttl = proptest::option::weighted(0.2, 1..1000_u64);
        (0..4_u8, 0..3_usize, source, any::<[bool; 2]>(), ttl).prop_map(
            |(key, replica, source, [is_delete, is_blind], ttl)| Step {
                key,
                replica,
                source,
                is_delete,
                is_blind,
                ttl,
            },
        )
    }

    #[derive(Default)]
    struct Replica {
        objects: BTreeMap<u8, Vec<u8>>,
        sums: BTreeMap<u8, u64>,
    }

    impl Replica {
        fn store(&mut self, key: u8, object: Vec<u8>) {
            let hash = key_hash(&[key]);
            let old = compute_contribution(hash, self.objects.get(&key).map(Vec::as_slice));
            let delta = compute_contribution(hash, Some(&object)).wrapping_sub(old);
            let sum = self.sums.entry(leaf_of(hash)).or_default();
            *sum = sum.wrapping_add(delta);
            self.objects.insert(key, object);
        }

        /// Omits leaves whose sum is 0.
        fn collect_sums(&self) -> BTreeMap<u8, u64> {
            let sums = self.sums.iter().filter(|(_, sum)| **sum != 0);
            sums.map(|(leaf, sum)| (*leaf, *sum)).collect()
        }

        fn recount_sums(&self) -> BTreeMap<u8, u64> {
            let mut sums = BTreeMap::<u8, u64>::new();
            for (key, object) in &self.objects {
                let hash = key_hash(&[*key]);
                let sum = sums.entry(leaf_of(hash)).or_default();
                *sum = sum.wrapping_add(compute_contribution(hash, Some(object)));
            }
            sums.retain(|_, sum| *sum != 0);
            sums
        }
    }

    fn run_step(replicas: &mut [Replica; 3], at: u64, step: &Step) {
        let stored = replicas[step.replica].objects.get(&step.key).cloned();
        let object = match step.source {
            Some(source) => {
                let theirs = replicas[source].objects.get(&step.key);
                let copies = stored.iter().chain(theirs).map(Vec::as_slice);
                merge_all(copies).unwrap()
            }
            None => {
                let decoded = stored.as_deref().map(|bytes| ObjectRef::decode(bytes).unwrap());
                let context = decoded.map(|object| object.context()).unwrap_or_default();
                let change = Change {
                    value: (!step.is_delete).then_some(b"v"),
                    context: (!step.is_blind).then_some(&context),
                    ttl: step.ttl.map(std::time::Duration::from_millis),
                    ..Change::default()
                };
                let last = Dot { actor: Actor(step.replica as u64 + 1), counter: at };
                Some(write_object(stored.as_deref(), &change, last, Hlc(at)))
            }
        };
        if let Some(object) = object {
            replicas[step.replica].store(step.key, object);
        }
    }

    #[test]
    fn waves_have_each_key_once_and_no_leaf_twice() {
        let keys = Vec::from_iter((0..3000_u32).map(|n| n.to_be_bytes().to_vec()));
        let waves = split_into_waves(keys.clone());
        assert!(waves.len() < 30, "{}", waves.len());
        for wave in &waves {
            let leaves = wave.iter().map(|key| leaf_of(key_hash(key)));
            assert_eq!(std::collections::BTreeSet::from_iter(leaves).len(), wave.len());
        }
        let mut all = waves.concat();
        all.sort();
        assert_eq!(all, keys);
    }

    proptest! {
        #[test]
        fn incremental_sums_equal_sums_from_scratch(steps in vec(generate_step(), 0..40)) {
            let mut replicas = <[Replica; 3]>::default();
            for (at, step) in steps.iter().enumerate() {
                run_step(&mut replicas, at as u64 + 1, step);
                let replica = &replicas[step.replica];
                prop_assert_eq!(replica.collect_sums(), replica.recount_sums());
            }
            // Replicas that have merged all copies of each other are equal.
            for key in 0..4 {
                let copies = replicas.iter().filter_map(|replica| replica.objects.get(&key));
                if let Some(merged) = merge_all(copies.map(Vec::as_slice)).unwrap() {
                    replicas.iter_mut().for_each(|replica| replica.store(key, merged.clone()));
                }
            }
            prop_assert_eq!(replicas[0].collect_sums(), replicas[1].collect_sums());
            prop_assert_eq!(replicas[0].collect_sums(), replicas[2].collect_sums());
        }
    }

    #[test]
    fn tombstones_and_expiring_values_add_nothing() {
        let object = |value: Option<&[u8]>, ttl: Option<u64>| {
            let ttl = ttl.map(std::time::Duration::from_millis);
            let change = Change { value, ttl, ..Change::default() };
            write_object(None, &change, Dot { actor: Actor(1), counter: 0 }, Hlc(0))
        };
        let permanent = object(Some(b"v"), None);
        let expiring = object(Some(b"v"), Some(100));
        assert_ne!(compute_contribution(7, Some(&permanent)), 0);
        assert_ne!(
            compute_contribution(7, Some(&permanent)),
            compute_contribution(8, Some(&permanent)),
            "another key"
        );
        assert_eq!(
            compute_contribution(7, Some(&permanent)),
            compute_digest(7, &permanent, u64::MAX)
        );
        assert_eq!(compute_contribution(7, Some(&object(None, None))), 0);
        assert_eq!(compute_contribution(7, Some(&expiring)), 0);
        assert_ne!(compute_digest(7, &expiring, 99), 0);
        assert_eq!(compute_digest(7, &expiring, 100), 0);
        assert_eq!(compute_contribution(7, None), 0);
        assert_eq!(compute_contribution(7, Some(b"damaged")), 0);
    }

    #[test]
    fn set_has_the_differing_leaves_and_round_trips() {
        let mut ours = [0; LEAVES];
        let theirs = [1; LEAVES];
        [0, 63, 64, 255].into_iter().for_each(|leaf| ours[leaf] = 3);
        ours[1] = 1;
        let first = subtract_sums(&ours, &theirs);
        let mut second = first.clone();
        second[0] = 0;
        second[1] = 5;
        second[63] = 5;
        let twice = LeafSet::find_differing_twice(&first, &second);
        let unchanged = LeafSet::find_unchanged(&first, &second);
        assert_eq!(twice.len(), 254);
        assert_eq!(unchanged.len(), 253);
        assert!(twice.contains(63) && !unchanged.contains(63) && unchanged.contains(255));
        unchanged.retain(&mut second);
        assert_eq!((second[1], second[63], second[64]), (0, 0, 2));
        let mut bytes = Vec::new();
        twice.write(&mut bytes);
        assert_eq!(bytes.len(), 32);
        assert_eq!([bytes[0], bytes[31]], [0xfc, 0xff]);
        assert_eq!(LeafSet::read(&mut Reader::new(&bytes)), Some(twice));
        assert_eq!(LeafSet::read(&mut Reader::new(&bytes[1..])), None);
    }
}
