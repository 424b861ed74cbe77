//! Compares an object on disk with that of another replica, without reading it.
//!
//! The engine remembers the hash of the head of each object that the fast path can replace or read.

use coronet_ring::ObjectRef;

use super::keyspaces::OpenKeyspace;
use crate::node::NodeEnv;
use crate::node::message::MAX_RECORD_BYTES;

/// Files of summaries outlast a restart. If this changes, they confirm nothing until compactions
/// have replaced them.
fn summarize_object(_: &[u8], bytes: &[u8]) -> Option<u64> {
    let object = ObjectRef::skim(bytes).ok().filter(|_| bytes.len() <= MAX_RECORD_BYTES)?;
    object.find_lasting_dot().and(object.find_only_sibling()).filter(|only| !only.typed)?;
    Some(object.hash_head())
}

impl<E: NodeEnv> OpenKeyspace<E> {
    pub(super) fn keep_summaries(&self) {
        self.tree.writable().keep_summaries(summarize_object);
    }

    /// Whether the object is on disk, and known to be a plain, lasting value with this head.
    pub fn confirm_head(&self, engine_key: &[u8], head: u64) -> bool {
        self.tree.writable().confirm_value(engine_key, head)
    }

    /// Whether the other replicas can be expected to confirm the head of an object on disk: they
    /// have the same data, and usually as much memory.
    pub fn is_likely_confirmed(&self, engine_key: &[u8]) -> bool {
        self.tree.writable().is_likely_summarized(engine_key)
    }
}
