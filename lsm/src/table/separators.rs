//! The separators of an index in memory, in about 7 bytes each instead of their length.
//!
//! They form groups. The first of a group, its *head*, is whole. Each other one is stored as the
//! length of the prefix that it shares with the one before, and the rest. A search bisects the heads
//! and then walks one group, without putting its separators together.

use crate::block::{put_varint, read_varint};
use crate::prefetch::prefetch_bytes;
use crate::prefix::measure_common_prefix;
use std::cmp::Ordering;
use zerocopy::IntoBytes;

const GROUP_LEN: usize = 16;

#[derive(Debug)]
pub(super) struct Separators {
    heads: Box<[u8]>,
    rests: Box<[u8]>,
    /// Where each group begins in `heads` and in `rests`, and where the last one ends.
    starts: Box<[[u32; 2]]>,
}

#[inline]
fn is_before(order: Ordering, is_inclusive: bool) -> bool {
    order.is_lt() || (is_inclusive && order.is_eq())
}

impl Separators {
    /// `None` if the keys do not ascend, or take 4 GiB.
    pub fn encode(keys: &[&[u8]]) -> Option<Self> {
        keys.is_sorted().then_some(())?;
        let (mut heads, mut rests, mut starts) = (Vec::new(), Vec::new(), vec![[0, 0]]);
        for group in keys.chunks(GROUP_LEN) {
            heads.extend_from_slice(group[0]);
            for (previous, key) in group.iter().zip(&group[1..]) {
                let shared = measure_common_prefix(previous, key);
                put_varint(&mut rests, shared.try_into().ok()?);
                put_varint(&mut rests, (key.len() - shared).try_into().ok()?);
                rests.extend_from_slice(&key[shared..]);
            }
            starts.push([heads.len().try_into().ok()?, rests.len().try_into().ok()?]);
        }
        // Copies, because an allocator may leave a shrunk vector in its larger allocation.
        let (heads, rests, starts) = (heads[..].into(), rests[..].into(), starts[..].into());
        Some(Separators { heads, rests, starts })
    }

    fn head(&self, group: usize) -> &[u8] {
        &self.heads[self.starts[group][0] as usize..self.starts[group + 1][0] as usize]
    }

    fn encoded_rests(&self, group: usize) -> &[u8] {
        &self.rests[self.starts[group][1] as usize..self.starts[group + 1][1] as usize]
    }

    /// The separators after the head, each as the shared length and the rest.
    fn list_rests(&self, group: usize) -> impl Iterator<Item = (usize, &[u8])> {
        let bytes = self.encoded_rests(group);
        let mut at = 0;
        std::iter::from_fn(move || {
            let shared = read_varint(bytes, &mut at)? as usize;
            let len = read_varint(bytes, &mut at)? as usize;
            at += len;
            Some((shared, bytes.get(at - len..at)?))
        })
    }

    pub fn get(&self, i: usize) -> Vec<u8> {
        let mut key = self.head(i / GROUP_LEN).to_vec();
        for (shared, rest) in self.list_rests(i / GROUP_LEN).take(i % GROUP_LEN) {
            key.truncate(shared);
            key.extend_from_slice(rest);
        }
        key
    }

    /// Counts the separators below `key`, or up to it if `is_inclusive`.
    #[inline]
    pub fn count_before(&self, key: &[u8], is_inclusive: bool) -> usize {
        self.count_from(self.find_group(key, is_inclusive), key, is_inclusive)
    }

    /// The first half of [`Self::count_before`]: the last group whose head counts.
    #[inline]
    pub fn find_group(&self, key: &[u8], is_inclusive: bool) -> Option<usize> {
        let (mut low, mut high) = (0, self.starts.len() - 1);
        while low < high {
            let middle = (low + high) / 2;
            match is_before(self.head(middle).cmp(key), is_inclusive) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low.checked_sub(1)
    }

    pub fn prefetch_group(&self, group: usize) {
        prefetch_bytes(self.encoded_rests(group));
    }

    /// The second half of [`Self::count_before`].
    #[inline]
    pub fn count_from(&self, group: Option<usize>, key: &[u8], is_inclusive: bool) -> usize {
        let Some(group) = group else { return 0 };
        let mut count = group * GROUP_LEN + 1;
        // What the key shares with the last separator that was counted.
        let mut matched = measure_common_prefix(self.head(group), key);
        for (shared, rest) in self.list_rests(group) {
            if shared < matched {
                break;
            }
            if shared == matched {
                let common = measure_common_prefix(rest, &key[matched..]);
                matched += common;
                if !is_before(rest.get(common).cmp(&key.get(matched)), is_inclusive) {
                    break;
                }
            }
            count += 1;
        }
        count
    }

    /// Prefetches what [`Self::count_before`] reads first.
    pub fn prefetch(&self) {
        prefetch_bytes(self.starts.as_bytes());
        prefetch_bytes(&self.heads);
    }

    pub fn memory_bytes(&self) -> usize {
        self.heads.len() + self.rests.len() + size_of_val(&*self.starts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn generate_keys() -> impl Strategy<Value = Vec<Vec<u8>>> {
        prop::collection::vec(prop::collection::vec(0u8..3, 0..7), 0..80)
    }

    proptest! {
        #[test]
        fn search_agrees_with_that_of_whole_keys(
            mut keys in generate_keys(), mut probes in generate_keys(),
            prefix_len in prop::sample::select(vec![0, 5, 200]),
        ) {
            for key in keys.iter_mut().chain(probes.iter_mut().skip(3)) {
                key.splice(0..0, vec![1; prefix_len]);
            }
            keys.sort();
            let encoded = Separators::encode(&Vec::from_iter(keys.iter().map(Vec::as_slice)));
            let encoded = encoded.unwrap();
            prop_assert_eq!(&Vec::from_iter((0..keys.len()).map(|i| encoded.get(i))), &keys);
            for probe in keys.iter().chain(&probes) {
                let expected = [keys.partition_point(|it| it < probe), keys.partition_point(|it| it <= probe)];
                prop_assert_eq!([false, true].map(|it| encoded.count_before(probe, it)), expected);
            }
        }
    }

    #[test]
    fn keys_out_of_order_are_refused() {
        assert!(Separators::encode(&[b"ab", b"a"]).is_none());
    }
}
