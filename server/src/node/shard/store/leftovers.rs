//! What writes must tell the deletion of leftovers (`maintenance::cleanup`).

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;

use coronet_lsm::Commit;
use coronet_ring::{KeyspaceId, PartitionId};

#[derive(Default)]
pub(in crate::node::shard) struct Leftovers {
    page: RefCell<Option<Page>>,
    /// Split partitions that may have got a leftover since their last search.
    written: RefCell<PartitionSet>,
}

impl Leftovers {
    /// Protects an object that is being written with a hint.
    pub(super) fn spare_object(&self, keyspace: KeyspaceId, engine_key: &[u8]) {
        if let Some(page) = &mut *self.page.borrow_mut()
            && page.keyspace == keyspace
            && engine_key.starts_with(&page.partition.0.to_be_bytes())
        {
            page.spared.insert(engine_key.to_vec());
        }
    }

    pub fn is_deleting(&self, keys: usize) -> bool {
        self.page.borrow().as_ref().is_some_and(|page| page.results.len() < keys)
    }

    pub(super) fn record_copy(&self, keyspace: KeyspaceId, partition: PartitionId) {
        self.written.borrow_mut().insert((keyspace, partition));
    }

    pub fn take_written(&self) -> PartitionSet {
        self.written.take()
    }

    /// Takes back the partitions of a search that has left some leftovers.
    pub fn restore_written(&self, mut written: PartitionSet) {
        self.written.borrow_mut().append(&mut written);
    }

    /// Until the page is taken, objects of the partition that get a hint are spared.
    pub fn start_page(&self, keyspace: KeyspaceId, partition: PartitionId) {
        let page = Page { keyspace, partition, spared: BTreeSet::new(), results: Vec::new() };
        self.page.replace(Some(page));
    }

    pub(super) fn borrow_page(&self) -> RefMut<'_, Option<Page>> {
        self.page.borrow_mut()
    }

    pub fn take_page(&self) -> Option<Page> {
        self.page.take()
    }
}

pub(in crate::node::shard) type PartitionSet = BTreeSet<(KeyspaceId, PartitionId)>;

/// The deletion of some keys of one partition.
pub(in crate::node::shard) struct Page {
    keyspace: KeyspaceId,
    pub partition: PartitionId,
    /// Engine keys that got a hint since the page began.
    pub spared: BTreeSet<Vec<u8>>,
    /// One result per processed key; `None` if nothing was deleted.
    pub results: Vec<coronet_lsm::Result<Option<Commit>>>,
}
