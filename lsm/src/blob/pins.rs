//! Blob files that unflushed patches need, whether or not an SSTable still refers to them.

use super::BlobFile;
use crate::env::Env;
use crate::{Seq, TableUid};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Each file has the sequence number of the last record that needs it.
pub(crate) struct BlobPins<E: Env>(BTreeMap<TableUid, (Seq, Rc<BlobFile<E>>)>);

impl<E: Env> Default for BlobPins<E> {
    fn default() -> Self {
        BlobPins(BTreeMap::new())
    }
}

impl<E: Env> BlobPins<E> {
    pub fn pin(&mut self, file: &Rc<BlobFile<E>>, seq: Seq) {
        let (last, _) = self.0.entry(file.uid).or_insert_with(|| (seq, file.clone()));
        *last = seq.max(*last);
    }

    pub fn release_through(&mut self, flushed: Seq) {
        self.0.retain(|_, (last, _)| *last > flushed);
    }

    pub fn files(&self) -> impl Iterator<Item = &Rc<BlobFile<E>>> {
        self.0.values().map(|(_, file)| file)
    }
}

impl<E: Env> Drop for BlobPins<E> {
    /// The next replay needs the files.
    fn drop(&mut self) {
        self.files().for_each(|file| file.set_obsolete(false));
    }
}
