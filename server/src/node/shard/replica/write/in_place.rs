//! Stores an incoming object unchanged, if a merge would do the same and that is known without a read.

use coronet_lsm::{CachedRead, SharedBytes};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::causality::merge::{is_replaced_by, merge_decoded};
use coronet_ring::causality::replacement::Base;
use coronet_ring::leaves::Contribution;
use coronet_ring::rpc::Durability;
use coronet_ring::{MergeOutcome, ObjectRef, key_hash};

use crate::node::NodeEnv;
use crate::node::differences::has_stored_value;
use crate::node::shard::engine_key::to_user_key;
use crate::node::shard::store::{
    BatchOptions, ObjectWrite, OpenKeyspace, RegisterUpdate, Store, UncommittedWrite, is_worn,
    weigh_object,
};

/// The object of a record or a commit that has passed its checks.
pub(in crate::node::shard::replica) struct IncomingCopy<'a, E: NodeEnv> {
    pub keyspace: &'a OpenKeyspace<E>,
    pub engine_key: &'a [u8],
    pub object: &'a [u8],
    /// See [`ObjectWrite::owner`].
    pub owner: Option<&'a SharedBytes>,
    pub base: Option<Base>,
    pub durability: Durability,
    /// That of a commit, which shares the batch of the object.
    pub register: Option<&'a RegisterUpdate<'a>>,
}

impl<E: NodeEnv> IncomingCopy<'_, E> {
    /// `None` if nothing was written.
    #[inline(always)]
    pub fn store_in_place(&self, store: &Store<E>) -> Option<UncommittedWrite> {
        let IncomingCopy {
            keyspace,
            engine_key: key,
            object: bytes,
            owner,
            base,
            durability,
            register,
        } = *self;
        let object = ObjectRef::decode(bytes).ok()?;
        let sibling = object.find_only_sibling()?;
        if is_worn(bytes)
            || (store.is_key_locked(keyspace.id, key) && !seeded(Bug::RecordIgnoresKeyLock))
        {
            return None;
        }
        let key_hash = key_hash(to_user_key(key));
        // The state of a typed value has earlier mutations too, so only the change of its size counts.
        let (mut old_state_bytes, mut has_value) = (0, false);
        let read = keyspace.tree.get_latest_cached(key, |stored| {
            let own = stored.map(ObjectRef::skim).transpose().ok()?;
            let base =
                base.filter(|base| own.is_some_and(|own| is_base_of(&own, &object, base.head)));
            if base.is_none() && own.as_ref().is_some_and(|own| !can_replace(own, &object)) {
                return None;
            }
            if sibling.typed {
                let state = own.and_then(|own| own.siblings().find(|old| old.typed));
                old_state_bytes = state.map_or(0, |old| old.value.len());
            }
            has_value = own.as_ref().is_some_and(|own| has_stored_value(bytes, own));
            store.dots().compare_own_dots(keyspace, key, own.as_ref(), &object);
            let weigh = || weigh_object(store.engine(), key_hash, &own.unwrap_or_default());
            let sent = base.and_then(|base| base.sum).map(to_contribution);
            debug_assert!(sent.is_none_or(|sent| sent == weigh()));
            Some(sent.unwrap_or_else(weigh))
        });
        let stored_sum = match read.ok()? {
            CachedRead::Done(stored_sum) => stored_sum?,
            CachedRead::NeedsIo(_) => self.confirm_cold_base(store, &object)?,
        };
        store.dots().observe_timestamp(sibling.hlc);
        let logging = store.choose_logging(keyspace, key, sibling.hlc);
        let options = BatchOptions { logging, hint_for: None, durability, register };
        let write = ObjectWrite {
            key,
            key_hash,
            bytes,
            stored_sum,
            has_stored_value: has_value,
            decoded: Some(&object),
            owner,
        };
        let written = store.write_object(keyspace, write, options).ok()?;
        keyspace.client_data.record_write(key, sibling.value.len().abs_diff(old_state_bytes));
        Some(written)
    }

    /// Only the copy could show that a client's context has dots that this node has lost. So the write
    /// must be blind, or its proposer has found that the base has all of them.
    fn confirm_cold_base(&self, store: &Store<E>, object: &ObjectRef<'_>) -> Option<Contribution> {
        let IncomingCopy { keyspace, engine_key: key, base, register, .. } = *self;
        let is_eligible = object.find_lasting_dot().is_some()
            && (register.is_some() || !object.can_have_client_context());
        let Base { head, sum } = base.filter(|_| is_eligible)?;
        let sum = sum.filter(|_| keyspace.confirm_head(key, head))?;
        mark(Mark::ColdBaseMatches);
        store.dots().compare_own_dots(keyspace, key, Some(object), object);
        Some(to_contribution(sum))
    }
}

#[inline]
fn to_contribution(lasting: u64) -> Contribution {
    Contribution { lasting, full: lasting }
}

/// `head`: the hash of the head from which the sender has made `new`.
#[inline]
fn is_base_of(own: &ObjectRef<'_>, new: &ObjectRef<'_>, head: u64) -> bool {
    let is_base = head == own.hash_head();
    if is_base {
        mark(Mark::BaseMatches);
        debug_assert_eq!(
            merge_decoded(Some(own), new, &mut Vec::new()),
            Ok(MergeOutcome::Replaced)
        );
    }
    is_base
}

fn can_replace(own: &ObjectRef<'_>, new: &ObjectRef<'_>) -> bool {
    ObjectRef::decode(own.as_bytes()).is_ok_and(|own| is_replaced_by(&own, new))
        || seeded(Bug::BaseNotCompared)
}
