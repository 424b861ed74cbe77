//! A sequence in shared chunks: a changed copy shares the chunks that did not change.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// A chunk that grows beyond this is split. About the square root of the longest sequences, because
/// a change copies one chunk and the list of chunks.
const MAX_ITEMS: usize = 128;
/// A chunk that shrinks below this absorbs its predecessor.
const MIN_ITEMS: usize = 32;

/// A part of a [`ChunkList`].
pub(crate) trait Chunk {
    type Item: Clone;

    /// `items` must not be empty.
    fn new(items: Vec<Self::Item>) -> Rc<Self>;

    fn items(&self) -> &[Self::Item];
}

/// An immutable sequence. Clones share everything.
#[derive(Debug)]
pub(crate) struct ChunkList<C> {
    chunks: Rc<[Rc<C>]>,
    /// Number of items up to the end of each chunk.
    ends: Rc<[usize]>,
}

impl<C> Clone for ChunkList<C> {
    fn clone(&self) -> Self {
        ChunkList { chunks: self.chunks.clone(), ends: self.ends.clone() }
    }
}

impl<C: Chunk> FromIterator<Rc<C>> for ChunkList<C> {
    fn from_iter<I: IntoIterator<Item = Rc<C>>>(chunks: I) -> Self {
        let chunks: Rc<[Rc<C>]> = chunks.into_iter().collect();
        let mut end = 0;
        let ends = chunks.iter().map(|chunk| {
            end += chunk.items().len();
            end
        });
        ChunkList { ends: ends.collect(), chunks }
    }
}

impl<C: Chunk> Default for ChunkList<C> {
    fn default() -> Self {
        std::iter::empty().collect()
    }
}

impl<C: Chunk> ChunkList<C> {
    /// Returns a copy in which the chunks that `items` names by index hold the given items. An
    /// empty sequence has only index 0.
    pub fn replace(&self, mut items: BTreeMap<usize, Vec<C::Item>>) -> Self {
        let mut chunks = Vec::with_capacity(self.chunks.len() + 1);
        for at in 0..self.chunks.len().max(1) {
            match items.remove(&at) {
                None => chunks.extend(self.chunks.get(at).cloned()),
                Some(items) => push_items(&mut chunks, items),
            }
        }
        chunks.into_iter().collect()
    }

    pub fn chunks(&self) -> &[Rc<C>] {
        &self.chunks
    }

    pub fn len(&self) -> usize {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Position of the first item of chunk `at`.
    pub fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |previous| self.ends[previous])
    }

    pub fn get(&self, position: usize) -> Option<&C::Item> {
        let at = self.ends.partition_point(|end| *end <= position);
        self.chunks.get(at).map(|chunk| &chunk.items()[position - self.start(at)])
    }

    pub fn iter(&self) -> impl Iterator<Item = &C::Item> + Clone {
        self.chunks.iter().flat_map(|chunk| chunk.items())
    }

    /// The items of a range, by chunk.
    pub fn parts(&self, range: Range<usize>) -> impl Iterator<Item = (&C, &[C::Item])> + Clone {
        let first = self.ends.partition_point(|end| *end <= range.start);
        let parts = self.chunks.iter().enumerate().skip(first);
        parts.map_while(move |(at, chunk)| {
            let start = self.start(at);
            let items = chunk.items();
            let from = range.start.saturating_sub(start);
            let to = range.end.saturating_sub(start).min(items.len());
            (from < to).then(|| (&**chunk, &items[from..to]))
        })
    }

    pub fn range(&self, range: Range<usize>) -> impl Iterator<Item = &C::Item> + Clone {
        self.parts(range).flat_map(|(_, items)| items)
    }

    /// The number of items for which `is_before` holds; all of them precede the others.
    pub fn partition_point(&self, is_before: impl Fn(&C::Item) -> bool) -> usize {
        let at = self.chunks.partition_point(|chunk| chunk.items().last().is_some_and(&is_before));
        let inside = self.chunks.get(at).map_or(0, |c| c.items().partition_point(is_before));
        self.start(at) + inside
    }

    /// Positions of the items that match; skips chunks that cannot contain one.
    pub fn search(
        &self,
        can_match: impl Fn(&C) -> bool,
        is_match: impl Fn(&C::Item) -> bool,
    ) -> impl Iterator<Item = usize> {
        let chunks = self.chunks.iter().enumerate().filter(move |(_, chunk)| can_match(chunk));
        let items = chunks.flat_map(|(at, chunk)| (self.start(at)..).zip(chunk.items()));
        items.filter(move |(_, item)| is_match(item)).map(|(position, _)| position)
    }
}

fn push_items<C: Chunk>(chunks: &mut Vec<Rc<C>>, mut items: Vec<C::Item>) {
    if items.is_empty() {
        return;
    }
    if items.len() < MIN_ITEMS
        && let Some(previous) = chunks.pop()
    {
        items = [previous.items(), &items].concat();
    }
    let parts = items.len().div_ceil(MAX_ITEMS);
    let parts = items.chunks(items.len().div_ceil(parts));
    chunks.extend(parts.map(|part| C::new(part.to_vec())));
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    impl Chunk for Vec<u8> {
        type Item = u8;

        fn new(items: Vec<u8>) -> Rc<Self> {
            Rc::new(items)
        }

        fn items(&self) -> &[u8] {
            self
        }
    }

    fn has_chunk(list: &ChunkList<Vec<u8>>, chunk: &Rc<Vec<u8>>) -> bool {
        list.chunks().iter().any(|own| Rc::ptr_eq(own, chunk))
    }

    proptest! {
        #[test]
        fn changed_copy_shares_the_other_chunks(
            changes in prop::collection::vec((any::<prop::sample::Index>(), 0..300usize), 1..30),
        ) {
            let mut list = ChunkList::<Vec<u8>>::default();
            for (n, (at, len)) in changes.into_iter().enumerate() {
                let at = at.index(list.chunks().len().max(1));
                let mut expected: Vec<Vec<u8>> =
                    list.chunks().iter().map(|chunk| chunk.to_vec()).collect();
                expected.resize(expected.len().max(1), Vec::new());
                expected[at] = vec![n as u8; len];
                let next = list.replace(BTreeMap::from([(at, expected[at].clone())]));
                prop_assert!(next.iter().eq(expected.iter().flatten()));
                let copied = next.chunks().iter().filter(|chunk| !has_chunk(&list, chunk));
                prop_assert!(copied.map(|chunk| chunk.len()).sum::<usize>() <= len + MAX_ITEMS);
                let sizes: Vec<usize> = next.chunks().iter().map(|chunk| chunk.len()).collect();
                prop_assert!(sizes.iter().all(|size| (1..=MAX_ITEMS).contains(size)));
                prop_assert!(sizes.iter().skip(1).all(|size| *size >= MIN_ITEMS), "{:?}", sizes);
                list = next;
            }
        }

        #[test]
        fn list_behaves_like_a_vector(
            chunks in prop::collection::vec(prop::collection::vec(0u8..50, 1..6), 0..8),
            (from, to) in (0..50usize, 0..50usize),
            limit in 0u8..50,
        ) {
            let mut all = chunks.concat();
            all.sort_unstable();
            let mut left = all.clone();
            let split = |chunk: &Vec<u8>| Rc::new(left.drain(..chunk.len()).collect::<Vec<u8>>());
            let list: ChunkList<Vec<u8>> = chunks.iter().map(split).collect();
            prop_assert_eq!(list.len(), all.len());
            prop_assert!(list.iter().eq(&all));
            for position in 0..=all.len() {
                prop_assert_eq!(list.get(position), all.get(position));
            }
            let from = from.min(all.len());
            let to = to.min(all.len());
            let expected = all.get(from..to).unwrap_or_default();
            prop_assert!(list.range(from..to).eq(expected));
            let is_before = |item: &u8| *item < limit;
            prop_assert_eq!(list.partition_point(is_before), all.partition_point(is_before));
            let found = list.search(|chunk| chunk.contains(&limit), |item| *item == limit);
            let expected = all.iter().enumerate().filter(|(_, item)| **item == limit);
            prop_assert!(found.eq(expected.map(|(position, _)| position)));
        }
    }
}
