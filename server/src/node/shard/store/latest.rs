//! Writes that reads cannot see yet, because they wait for their commit.
//!
//! The only replica of a key may have extended a value just before its expiry. A read must then not
//! report the key as absent.

use coronet_lsm::{CachedRead, Result};
use coronet_probe::{Bug, seeded};
use coronet_ring::{ObjectRef, Subpartition};

use super::{OpenKeyspace, Store};
use crate::node::NodeEnv;

pub(in crate::node::shard) struct Latest<'a, E: NodeEnv>(pub(super) &'a Store<E>);

impl<E: NodeEnv> Latest<'_, E> {
    /// Also true if the write is that of another key.
    #[inline]
    pub fn has_uncommitted_write(&self, leaf: Subpartition) -> bool {
        self.0.registers.find_last_change(leaf) > self.0.engine.visible_seq()
    }

    /// The newest object of a key, committed or not, if it is in memory and has a value.
    pub fn find_live(&self, keyspace: &OpenKeyspace<E>, engine_key: &[u8]) -> Option<Vec<u8>> {
        let copy_live =
            |latest: Option<&[u8]>| latest.filter(|it| self.has_value(it)).map(<[u8]>::to_vec);
        match keyspace.tree.repeat_reads(|| keyspace.tree.get_latest_cached(engine_key, copy_live))
        {
            Ok(CachedRead::Done(latest)) => latest.filter(|_| !seeded(Bug::ReadEndsValue)),
            Ok(CachedRead::NeedsIo(_)) | Err(_) => None,
        }
    }

    /// [`Self::find_live`], unless what a read has found has a value itself.
    pub fn find_extension(
        &self,
        keyspace: &OpenKeyspace<E>,
        engine_key: &[u8],
        found: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        let is_absent = !found.is_some_and(|it| self.has_value(it));
        is_absent.then(|| self.find_live(keyspace, engine_key))?
    }

    /// Returns such an object once a reply may show it.
    pub async fn confirm(&self, latest: Vec<u8>) -> Result<Option<Vec<u8>>> {
        self.0.engine.sync_wal().await.map(|()| Some(latest))
    }

    fn has_value(&self, object: &[u8]) -> bool {
        let now = self.0.engine.wall_micros() / 1000;
        ObjectRef::skim(object)
            .is_ok_and(|it| it.values().any(|value| !value.expiry.has_passed(now)))
    }
}
