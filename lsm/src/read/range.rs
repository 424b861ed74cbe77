//! The key range of a scan.

use crate::env::Env;
use crate::prefix::measure_common_prefix;
use crate::version::Run;
use std::ops::{Bound, Range};

/// Keys from `start` (inclusive) to `end` (exclusive).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanRange {
    /// Inclusive lower bound; empty to start at the first key.
    pub start: Vec<u8>,
    /// First key after the range; `None` if it has no end.
    pub end: Option<Vec<u8>>,
}

impl ScanRange {
    /// Every key that starts with `prefix`.
    pub fn prefix(prefix: &[u8]) -> Self {
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < 0xff {
                end.push(last + 1);
                return ScanRange { start: prefix.to_vec(), end: Some(end) };
            }
        }
        ScanRange { start: prefix.to_vec(), end: None }
    }

    /// The tables of a run that may have keys of the range.
    pub(super) fn find_tables<E: Env>(&self, run: &Run<E>) -> Range<usize> {
        let first = run.position(&self.start);
        let end = self.end.as_deref().map_or(run.tables().len(), |end| {
            run.tables().partition_point(|live| live.smallest() < end)
        });
        first..end.max(first)
    }

    /// The longest prefix of `start` that all keys of the range share.
    pub(super) fn find_shared_prefix(&self) -> &[u8] {
        let Some(end) = &self.end else { return &self.start[..count_leading_ff(&self.start)] };
        let common = measure_common_prefix(&self.start, end);
        // The range from `ab` to `ac` shares `ab`, and the one from `ab\xff` to `ac` shares
        // `ab\xff`.
        let is_successor = match (self.start.get(common), &end[common..]) {
            (Some(start), [end]) => start.checked_add(1) == Some(*end),
            _ => false,
        };
        let more = if is_successor { 1 + count_leading_ff(&self.start[common + 1..]) } else { 0 };
        &self.start[..common + more]
    }

    pub(crate) fn is_before_end(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    pub(super) fn end_bound(&self) -> Bound<&[u8]> {
        self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded)
    }
}

fn count_leading_ff(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| **byte == 0xff).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn prefix_range_ends_at_its_successor() {
        assert_eq!(ScanRange::prefix(b"ab").end, Some(b"ac".to_vec()));
        assert_eq!(ScanRange::prefix(b"a\xff").end, Some(b"b".to_vec()));
        assert_eq!(ScanRange::prefix(b"\xff\xff").end, None);
        assert_eq!(ScanRange::prefix(b"").end, None);
    }

    /// Few distinct bytes, 0xff among them, so that bounds often share a prefix.
    fn generate_key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0), Just(1), Just(0xfe), Just(0xff)], 0..5)
    }

    proptest! {
        #[test]
        fn shared_prefix_is_the_longest_common_to_all_keys(
            start in generate_key(), end in prop::option::of(generate_key()),
        ) {
            let is_valid = end.as_ref().is_none_or(|end| start < *end);
            prop_assume!(is_valid);
            let range = ScanRange { start: start.clone(), end };
            let shared = range.find_shared_prefix().len();
            prop_assert!(start.starts_with(range.find_shared_prefix()));
            for len in 0..=start.len() {
                // All keys share a prefix if the range lies within the range of that prefix.
                let prefix_end = ScanRange::prefix(&start[..len]).end;
                let is_shared = prefix_end.is_none()
                    || range.end.as_ref().is_some_and(|end| Some(end) <= prefix_end.as_ref());
                prop_assert_eq!(is_shared, len <= shared, "{:?} {}", range, len);
            }
        }
    }
}
