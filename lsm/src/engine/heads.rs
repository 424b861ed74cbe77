//! Reads the *head* of a blob from its handle, for a writer that needs no more of the old value.

use super::Keyspace;
use crate::Result;
use crate::blob::{BlobHandle, HeadCutter};
use crate::env::Env;
use crate::table::Hit;

impl<E: Env> Keyspace<E> {
    /// From now on until the engine closes, the handles of new blobs have the head that `cut_head`
    /// returns. Release 62c3319b cannot read them.
    pub fn store_heads(&self, cut_head: HeadCutter) {
        self.tree.head_cutter.set(Some(cut_head));
    }

    /// Whether the handle of some blob may have a head.
    pub fn can_have_heads(&self) -> bool {
        self.tree.head_cutter.get().is_some() && self.tree.versions.blobs().len() > 0
    }

    /// The head of the newest value, committed or not, if it is known without I/O.
    pub fn find_head_cached(&self, key: &[u8]) -> Option<Vec<u8>> {
        let tree = &*self.tree;
        if tree.check_readable().is_err() || tree.is_in_memtable(key) {
            return None;
        }
        let (_, hit) = tree.repeat_reads(|| tree.find_flushed_blob_cached(key))?;
        hit.visible(tree.engine.now())?;
        read_head(&hit).map(<[u8]>::to_vec)
    }

    /// The head of the newest value, if that is a blob of an SSTable. Reads no blob.
    pub async fn find_head(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let tree = &*self.tree;
        tree.check_readable()?;
        if !self.can_have_heads() || tree.is_in_memtable(key) {
            return Ok(None);
        }
        let found = tree.find_flushed(key).await?;
        let visible = found.filter(|(_, hit)| hit.visible(tree.engine.now()).is_some());
        Ok(visible.and_then(|(_, hit)| read_head(&hit).map(<[u8]>::to_vec)))
    }

    /// Like [`Keyspace::get_latest`], but returns the head of a blob in place of its value if that
    /// needs I/O and `is_enough` accepts the head. The flag says so.
    pub async fn get_latest_or_head(
        &self,
        key: &[u8],
        is_enough: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(Option<Vec<u8>>, bool)> {
        self.tree.get_latest_or_head(key, is_enough).await
    }
}

pub(crate) fn read_head(hit: &Hit) -> Option<&[u8]> {
    BlobHandle::of(&hit.entry(&[]))?.head
}
