//! Rebuilds the object of a [short step](ShortStep) from this replica's copy, and takes that step.

use coronet_lsm::{CachedRead, SharedBytes, apply_difference};
use coronet_probe::{Mark, mark};
use coronet_ring::rpc::step::{EncodedStep, ShortStep, Step};
use coronet_ring::rpc::{ReplicaError, Reply};

use super::Acceptor;
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::message::MAX_RECORD_BYTES;
use crate::node::shard::engine_key::build_engine_key;
use crate::node::shard::store::RegisterId;

impl<E: NodeEnv> Acceptor<E> {
    /// A large object gets a task of its own, so that other requests are served between two of them.
    pub(super) fn take_short_step(self, id: RegisterId, short: ShortStep<'_>) {
        let step = short.inner();
        let engine_key = build_engine_key(self.leaf.partition, step.key());
        let is_small = |copy: Option<&[u8]>| copy.is_none_or(|it| it.len() <= MAX_RECORD_BYTES);
        let tree = &self.keyspace.tree;
        let cached = tree.repeat_reads(|| tree.get_latest_cached(&engine_key, is_small));
        if matches!(cached, Ok(CachedRead::Done(true))) {
            return self.expand_step(id, step, None);
        }
        let (step, is_cached) =
            (EncodedStep::from(step), matches!(cached, Ok(CachedRead::Done(_))));
        let listings = self.store.competition().count_listings();
        self.spawn(async move |acceptor| {
            let read = match is_cached {
                true => None,
                false => acceptor.keyspace.tree.load_whole(&engine_key).await,
            };
            // As for a held record that waits for the disk.
            match acceptor.store.competition().count_listings() == listings {
                true => acceptor.expand_step(id, step.decode(), read),
                false => acceptor.refuse_short(step.decode()),
            }
        });
    }

    /// `read`: the copy that a read from the disk has found, which may be too large for the cache.
    fn expand_step(self, id: RegisterId, step: Step<'_>, read: Option<Vec<u8>>) {
        if let Step::Store { register, object: Some(_), base, role } = step
            && let Some(whole) = self.store.registers().find_expanded(id, register.ballot)
            && let Some((object, _)) = whole.find_proposal()
        {
            return self.take_step(Step::Store { register, object: Some(object), base, role });
        }
        let engine_key = build_engine_key(self.leaf.partition, step.key());
        let expand = |copy: Option<&[u8]>| apply_difference(copy?, step.find_object()?);
        let tree = &self.keyspace.tree;
        // A register may depend only on a base that is known to be the present copy.
        let (object, has_base) =
            match tree.repeat_reads(|| tree.get_latest_cached(&engine_key, expand)) {
                Ok(CachedRead::Done(object)) => (object, true),
                Ok(CachedRead::NeedsIo(_)) | Err(_) => (expand(read.as_deref()), false),
            };
        let Some(object) = object.map(SharedBytes::new) else { return self.refuse_short(step) };
        mark(Mark::StepExpanded);
        count(&self.store.context().counters().deltas_merged);
        match step {
            Step::Store { register, object: Some(_), base, role } => {
                self.expanded.set(Some(object.clone()));
                self.take_step(Step::Store { register, object: Some(&object), base, role });
            }
            _ if has_base => {
                self.expanded.set(Some(object));
                self.take_step(step);
            }
            _ => self.refuse_short(step),
        }
    }

    /// A direct round needs equal copies, so its whole proposal would be refused, too.
    fn refuse_short(&self, step: Step<'_>) {
        count(&self.store.context().counters().deltas_refused);
        self.respond(match step {
            Step::Propose { .. } => Ok(Reply::Outbid(self.store.registers().highest_ballot())),
            _ => Err(ReplicaError::MissingBase),
        });
    }
}
