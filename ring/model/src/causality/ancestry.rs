//! The *ancestors* of a sibling: the writes that its client had read, and the ancestors of what it
//! has superseded.
//!
//! The context of an object says that a write is gone, not which sibling has replaced it. A
//! [second step](super::second_step) needs that: it spares the descendants of its write, and they
//! hide its twin. A key that is only written blindly has no ancestors.

use super::context::{CausalContext, MAX_VECTOR_ENTRIES};
use super::dot::{DOT_BYTES, Dot};
use super::object::{ObjectRef, SiblingRef};
use super::vector::VersionVector;
use crate::bytes::Reader;

/// Position of the sibling u16, number of entries u16.
const RECORD_HEADER_BYTES: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Ancestry {
    /// Ascending by the dot of the sibling. A record lasts as long as its sibling.
    records: Vec<(Dot, VersionVector)>,
}

impl Ancestry {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn find_ancestors(&self, sibling: Dot) -> Option<&VersionVector> {
        self.records.iter().find(|(dot, _)| *dot == sibling).map(|(_, ancestors)| ancestors)
    }

    pub(super) fn has_descendant(&self, write: Dot) -> bool {
        self.records.iter().any(|(_, ancestors)| ancestors.contains(write))
    }

    /// Records the new sibling `dot`, whose write has left `siblings` of those in `stored`.
    #[inline]
    pub(crate) fn record_write(
        &mut self,
        dot: Dot,
        seen: Option<&CausalContext>,
        stored: &ObjectRef<'_>,
        siblings: &[SiblingRef<'_>],
    ) {
        if seen.is_none() && self.is_empty() {
            return;
        }
        let mut ancestors = seen.map(|seen| seen.vector().clone()).unwrap_or_default();
        // The key has no dots in between, and a record that equals its vector takes no entries.
        if !ancestors.is_empty() && stored.vector_entries().all(|entry| ancestors.contains(entry)) {
            ancestors.observe(dot);
        }
        self.inherit(dot, ancestors, siblings);
    }

    /// Records the twin of the write `first`; its step has left `siblings`.
    pub(super) fn record_twin(&mut self, twin: Dot, first: Dot, siblings: &[SiblingRef<'_>]) {
        self.inherit(twin, self.find_ancestors(first).cloned().unwrap_or_default(), siblings);
    }

    fn inherit(&mut self, heir: Dot, mut ancestors: VersionVector, siblings: &[SiblingRef<'_>]) {
        let superseded = self.records.iter().filter(|(dot, _)| locate(siblings, *dot).is_none());
        for entry in superseded.flat_map(|(_, inherited)| inherited.entries()) {
            if ancestors.len() < MAX_VECTOR_ENTRIES || ancestors.get(entry.actor) > 0 {
                ancestors.observe(*entry);
            }
        }
        self.insert(heir, &ancestors);
    }

    fn insert(&mut self, sibling: Dot, ancestors: &VersionVector) {
        match self.records.binary_search_by_key(&sibling, |(dot, _)| *dot) {
            Ok(at) => self.records[at].1.merge(ancestors),
            Err(_) if ancestors.is_empty() => {}
            Err(at) => self.records.insert(at, (sibling, ancestors.clone())),
        }
    }

    #[inline]
    pub(super) fn merge(&mut self, other: &Ancestry) {
        other.records.iter().for_each(|(sibling, ancestors)| self.insert(*sibling, ancestors));
    }

    #[inline]
    pub(super) fn prune(&mut self, siblings: &[SiblingRef<'_>]) {
        if !self.is_empty() {
            self.records.retain(|(dot, _)| locate(siblings, *dot).is_some());
        }
    }

    pub(super) fn is_valid(body: &[u8]) -> bool {
        let mut reader = Reader::new(body);
        let mut last = None;
        while let Some((position, entries)) = read_record(&mut reader) {
            if last.replace(position) >= Some(position)
                || entries.clone().any(|entry| entry.counter == 0)
                || !entries.is_sorted_by(|a, b| a.actor < b.actor)
            {
                return false;
            }
            if reader.is_empty() {
                return true;
            }
        }
        false
    }

    pub(super) fn read(body: &[u8], object: &ObjectRef<'_>) -> Self {
        let mut reader = Reader::new(body);
        let mut siblings = object.siblings().enumerate();
        let records = std::iter::from_fn(|| {
            let (position, entries) = read_record(&mut reader)?;
            let (_, sibling) = siblings.find(|(at, _)| *at == position)?;
            let listed = VersionVector::from_sorted(entries);
            Some((sibling.dot, if listed.is_empty() { object.vector() } else { listed }))
        });
        Ancestry { records: records.collect() }
    }

    /// Enough for the records of most objects: they have no entries.
    pub(super) fn estimate_bytes(&self) -> usize {
        self.records.len() * RECORD_HEADER_BYTES
    }

    /// Leaves out the actors that have left the object's `vector`; empty if no record remains.
    pub(super) fn encode(&self, vector: &VersionVector, siblings: &[SiblingRef<'_>]) -> Vec<u8> {
        let mut body = Vec::new();
        for (sibling, ancestors) in &self.records {
            let mut ancestors = ancestors.clone();
            ancestors.retain(|entry| vector.get(entry.actor) > 0);
            if let Some(position) = locate(siblings, *sibling).filter(|_| !ancestors.is_empty()) {
                let entries = if ancestors == *vector { &[] } else { ancestors.entries() };
                // The casts are safe: the object's own counts have 16 bits.
                let header = [position as u16, entries.len() as u16];
                body.extend_from_slice(header.map(u16::to_le_bytes).as_flattened());
                entries.iter().for_each(|entry| entry.write(&mut body));
            }
        }
        body
    }
}

fn locate(siblings: &[SiblingRef<'_>], dot: Dot) -> Option<usize> {
    siblings.binary_search_by_key(&dot, |sibling| sibling.dot).ok()
}

fn read_record<'a>(
    reader: &mut Reader<'a>,
) -> Option<(usize, impl Iterator<Item = Dot> + Clone + use<'a>)> {
    let position = reader.u16()?.into();
    let count = usize::from(reader.u16()?);
    let entries = reader.take(count * DOT_BYTES)?;
    Some((position, entries.as_chunks().0.iter().map(Dot::from_bytes)))
}
