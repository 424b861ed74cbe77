//! Sorting and collecting with little machine code, which shortens the build.
//!
//! The standard library compiles about 8 KB for each closure that it sorts by, and for each
//! iterator that it collects into a `BTreeMap`, because it sorts the items first. Use it only where
//! a request handles many items.

use std::cmp::Ordering;

/// Up to this length the standard library sorts by insertion, too.
const MAX_INSERTION_SORT_ITEMS: usize = 20;

/// Stable sorts. A slice of more than 20 items costs an indirect call per comparison.
pub trait CompactSort<T> {
    fn sort_compactly_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn sort_compactly_by_key<K: Ord>(&mut self, mut to_key: impl FnMut(&T) -> K) {
        self.sort_compactly_by(|a, b| to_key(a).cmp(&to_key(b)));
    }

    fn sort_compactly(&mut self)
    where
        T: Ord,
    {
        self.sort_compactly_by(T::cmp);
    }
}

impl<T> CompactSort<T> for [T] {
    fn sort_compactly_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > MAX_INSERTION_SORT_ITEMS {
            let sources = plan_swaps(self.len(), &mut |a, b| compare(&self[a], &self[b]));
            return sources.into_iter().enumerate().for_each(|(at, source)| self.swap(at, source));
        }
        for mut at in 1..self.len() {
            while at > 0 && compare(&self[at], &self[at - 1]).is_lt() {
                self.swap(at, at - 1);
                at -= 1;
            }
        }
    }
}

/// For each position in turn, the position to swap it with.
#[inline(never)]
fn plan_swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let unsorted = || Vec::from_iter(0..len);
    let (mut sorted, mut item_at, mut position_of) = (unsorted(), unsorted(), unsorted());
    sorted.sort_by(|a, b| compare(*a, *b));
    let find_source = |(at, item): (usize, usize)| {
        let source = position_of[item];
        item_at.swap(at, source);
        position_of[item_at[source]] = source;
        source
    };
    sorted.into_iter().enumerate().map(find_source).collect()
}

pub trait CompactCollect: Iterator + Sized {
    /// Inserts the items one by one.
    fn collect_compactly<C: Default + Extend<Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CompactCollect for I {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sort_equals_the_stable_sort_of_the_standard_library(
            mut items in prop::collection::vec((0..8_u8, any::<u16>()), 0..60),
        ) {
            let mut expected = items.clone();
            expected.sort_by_key(|(key, _)| *key);
            items.sort_compactly_by_key(|(key, _)| *key);
            prop_assert_eq!(items, expected);
        }
    }
}
