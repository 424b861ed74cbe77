//! Compares the proposal of a direct round with this replica's state, and holds it.

use coronet_lsm::CachedRead;
use coronet_probe::{Mark, mark};
use coronet_ring::rpc::register::RegisterRef;
use coronet_ring::rpc::step::{EncodedStep, Premise, Step, StoreRole};
use coronet_ring::rpc::{ReplicaError, Reply};

use super::Acceptor;
use crate::node::NodeEnv;
use crate::node::shard::engine_key::build_engine_key;
use crate::node::shard::store::{RegisterId, RegisterUpdate};

impl<E: NodeEnv> Acceptor<E> {
    pub(super) fn hold(self, id: RegisterId, register: RegisterRef<'_>, premise: Premise) {
        let engine_key = build_engine_key(self.leaf.partition, register.key);
        if let Some(fits) = self.compare(id, &engine_key, premise) {
            return self.conclude(id, register, fits);
        }
        let step = EncodedStep::from(Step::Propose { register, premise });
        let listings = self.store.competition().count_listings();
        self.spawn(async move |acceptor| {
            let Step::Propose { register, .. } = step.decode() else { return };
            acceptor.store.load_for_round(&acceptor.keyspace, id, &engine_key).await;
            let compare = || acceptor.compare(id, &engine_key, premise);
            // The sender may have lost its disk, and its rebuild has found no trace of this ballot.
            let fits = acceptor.store.competition().count_listings() == listings
                && acceptor.check_vote().is_ok()
                && acceptor.keyspace.tree.repeat_reads(compare) == Some(true);
            acceptor.conclude(id, register, fits);
        });
    }

    /// `None` if that takes a read from the disk.
    ///
    /// Register and copy need not be durable yet, because the sync of the record covers them.
    fn compare(&self, id: RegisterId, engine_key: &[u8], premise: Premise) -> Option<bool> {
        let (store, keyspace) = (&*self.store, &*self.keyspace);
        let (competition, clock) = (store.competition(), store.dots().read_token_clock());
        if competition.find_round(id).is_some()
            || competition.is_prepared(id, store.context().env().now())
            || !premise.fits_time(clock, store.garbage().stable_point())
            || !premise.fits_register(&store.registers().find_latest(id)?)
        {
            return Some(false);
        }
        match keyspace.tree.get_latest_cached(engine_key, |copy| premise.fits_copy(copy, clock)) {
            Ok(CachedRead::Done(fits)) => Some(fits),
            // Only a value without an expiry has a summary.
            Ok(CachedRead::NeedsIo(_)) => {
                keyspace.confirm_head(engine_key, premise.head).then(|| {
                    mark(Mark::ColdPromiseConfirms);
                    true
                })
            }
            Err(_) => Some(false),
        }
    }

    /// A refusal promises nothing, so it stands in no other round's way.
    fn conclude(&self, id: RegisterId, register: RegisterRef<'_>, fits: bool) {
        let registers = self.store.registers();
        let hold = || -> Result<_, ReplicaError> {
            let is_promised = fits && self.promise(register.ballot)? < register.ballot;
            is_promised
                .then(|| self.write_register(&RegisterUpdate::new(id, register, StoreRole::Vote)))
                .transpose()
        };
        match hold() {
            Ok(Some(written)) => self.store.queue_response(written, self.rpc_id),
            Ok(None) => self.respond(Ok(Reply::Outbid(registers.highest_ballot()))),
            Err(error) => self.respond(Err(error)),
        }
    }
}
