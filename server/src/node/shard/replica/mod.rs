//! The replica side of coordinated requests.
//!
//! A replica applies client writes, merges objects and returns copies of its data. It never waits
//! for other replicas: the coordinator, on the control core of some node, does.
//!
//! A request is decoded into a `Call`. It passes the `fence` and the other checks of `admission`; [`Replica`] then starts its
//! handler. Writes run under the lock of their key (`write`, `take_over`). A request that meets a doubt
//! waits in `parking` first. The `acceptor` has its own checks.
//!
//! Invariant: a copy that counts toward a quorum is never acknowledged without the hint for its
//! key.

mod acceptor;
mod admission;
mod compaction;
mod feed;
mod fence;
mod header;
mod inventory;
mod key_listing;
mod leaf_listing;
mod parking;
mod read;
mod records;
mod relay;
mod sums;
mod write;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use coronet_lsm::env::Nanos;
use coronet_peer::record::Answer;
use coronet_ring::rpc::{Call, Durability, MAX_MONOTONIC_INLINE_BYTES, ReplicaError, Reply};

use crate::node::keyspaces::{LINEARIZABLE, STORED_VERSION};
use crate::node::message::RespNews;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::{StoredEntry, to_leaf, write_engine_key};
use crate::node::shard::store::{
    FORGOTTEN_CYCLE, KeyIssuer, Logging, ObjectWrite, OpenKeyspace, ReplicaWrite, Store,
};
use crate::node::{ControlMessage, NodeEnv};
use acceptor::Acceptor;
use compaction::Compactions;
use feed::FeedReader;
use header::CallHeader;
use inventory::Inventories;
use key_listing::KeyListing;
use leaf_listing::LeafListing;
use parking::Parking;
use read::CopyRead;
use relay::RelayRequests;
use sums::SumsHandler;
use write::{WriteOptions, replace_replica, start_merge, start_take_over, update_replica};

pub(super) struct Replica<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    feed: Rc<FeedReader<E>>,
    inventories: Rc<Inventories<E>>,
    relay: Rc<RelayRequests<E>>,
    compactions: Compactions,
    parking: Parking,
    next_overflow_log: Cell<Nanos>,
    /// Reused, so that a record does not allocate.
    engine_key: RefCell<Vec<u8>>,
}

impl<E: NodeEnv> Replica<E> {
    pub fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        Replica {
            context: Rc::clone(context),
            store: Rc::clone(store),
            feed: Rc::new(FeedReader::new(context, store.engine())),
            inventories: Rc::new(Inventories::new(store)),
            relay: Rc::new(RelayRequests::new(context, store)),
            compactions: Compactions::default(),
            parking: Parking::default(),
            next_overflow_log: Cell::default(),
            engine_key: RefCell::default(),
        }
    }

    fn start_handler(
        self: &Rc<Self>,
        request: CallHeader,
        call: Call,
        keyspace: Rc<OpenKeyspace<E>>,
    ) {
        let CallHeader { rpc_id, partition, cycle, .. } = request;
        let mut engine_key = Vec::with_capacity(request.key.len() + 2);
        write_engine_key(partition, &request.key, &mut engine_key);
        // Hints and read repairs have no deadline.
        let is_reported = request.deadline.is_some();
        let build_options = |keyspace, durability, hint_for| WriteOptions {
            is_reported,
            rpc_id,
            cycle,
            keyspace,
            durability,
            hint_for,
            register: None,
        };
        let build_read =
            |max_inline_bytes| CopyRead { rpc_id, max_inline_bytes, head: None, absent_at: None };
        let has_heads = keyspace.tree.can_have_heads();
        match call {
            Call::Apply { write, preface, durability, hint_for } => {
                let entry = StoredEntry { key: &engine_key, stored: None };
                let issuer = KeyIssuer { dots: self.store.dots(), keyspace: &keyspace, entry };
                let replaces =
                    has_heads.then(|| issuer.describe_replacement(&write, &preface)).flatten();
                let options = build_options(keyspace, durability, hint_for);
                replace_replica(
                    &self.store,
                    engine_key,
                    options,
                    replaces,
                    move |writer, key, stored| writer.apply_write(key, stored, &write, &preface),
                );
            }
            Call::Merge { object, durability, hint_for } => {
                start_merge(
                    &self.store,
                    engine_key,
                    build_options(keyspace, durability, hint_for),
                    object,
                );
            }
            Call::MergeDelta { delta, durability, hint_for } => {
                let options = build_options(keyspace, durability, hint_for);
                update_replica(&self.store, engine_key, options, move |writer, key, stored| {
                    writer.merge_delta(key, stored, &delta)
                });
            }
            Call::TakeOver { copy }
                if self.store.is_incomplete_at(to_leaf(&engine_key), &keyspace) =>
            {
                let options = build_options(keyspace, Durability::Durable, None);
                start_take_over(&self.store, options, engine_key, copy);
            }
            Call::TakeOver { .. } => self.context.refuse_rpc(rpc_id, ReplicaError::Invalid),
            Call::DropGhosts { dots } => {
                let engine = self.store.engine().clone();
                let options = build_options(keyspace, Durability::Durable, None);
                update_replica(&self.store, engine_key, options, move |writer, key, stored| {
                    let left = writer.remove_ghosts(stored, &dots)?;
                    writer.store_copy(
                        ObjectWrite::new(&engine, key, &left, stored),
                        Logging::Skipped,
                    )?;
                    Ok(left)
                });
            }
            Call::ListGarbage { cycle, after } => self.send_candidates(&request, cycle, after),
            Call::ListForgotten { after } => self.send_candidates(&request, FORGOTTEN_CYCLE, after),
            Call::Handover(handover) => {
                Acceptor::new(&self.store, keyspace, request.to_step_header()).hand_over(handover);
            }
            Call::Step(step) => self.admit_step(request.to_step_header(), step.decode()),
            Call::Decide(round) => {
                Acceptor::new(&self.store, keyspace, request.to_step_header())
                    .decide_alone(request.key, *round);
            }
            Call::DescribeKeyspace => {
                let version = self.store.keyspaces().find_lasting_version(&keyspace);
                let is_switched =
                    keyspace.is_linearizable(&self.context) && version == keyspace.version;
                let facts = [(LINEARIZABLE, is_switched.into()), (STORED_VERSION, version)];
                let facts = facts.map(|(name, value)| (name.to_owned(), value));
                self.context.send_reply(rpc_id, Reply::Counters(facts.into()));
            }
            Call::Sums(sums) => {
                SumsHandler { store: Rc::clone(&self.store), keyspace, partition }
                    .start(rpc_id, sums);
            }
            Call::Inventory(inventory) => {
                self.inventories.send_inventory(rpc_id, partition, inventory)
            }
            Call::ExchangeCollected(bound) => {
                self.exchange_collected_dots(rpc_id, partition, bound)
            }
            Call::Read { max_inline_bytes } => {
                self.read_copy(build_read(max_inline_bytes), &keyspace, &engine_key);
            }
            Call::MonotonicRead { is_whole: false } => {
                self.read_copy(build_read(MAX_MONOTONIC_INLINE_BYTES), &keyspace, &engine_key);
            }
            Call::MonotonicRead { is_whole: true } | Call::Fetch => {
                self.read_copy(build_read(u32::MAX), &keyspace, &engine_key);
            }
            Call::ReadPart { selection } => {
                self.read_part(rpc_id, selection, &keyspace, engine_key)
            }
            Call::Relay(relayed) => {
                self.relay.execute_request(&request, relayed, keyspace, engine_key)
            }
            Call::SumLeaves { known_total } => {
                self.context
                    .send_reply(rpc_id, Self::sum_leaves(&keyspace, partition, known_total));
            }
            Call::ReadFeed(read) => self.feed.send_chunk(rpc_id, &keyspace, read),
            Call::ListLeaves { leaves, after, known, .. } => {
                let listing = LeafListing { partition, leaves, after, known };
                listing.start(&self.store, rpc_id, keyspace);
            }
            Call::List { prefix, after, limit } => {
                KeyListing::new(&self.store, keyspace, request, prefix, limit).start(after);
            }
            Call::Advertise(advertisement) => {
                self.context.send_resp_news(RespNews::Advertisement(*advertisement));
                self.context.send_reply(rpc_id, Reply::Stored);
            }
            Call::LoadScripts(texts) => {
                self.context.send_resp_news(RespNews::Scripts(texts));
                self.context.send_reply(rpc_id, Reply::Stored);
            }
            Call::Compact { starts } => {
                if starts {
                    self.compactions.start(self.context.env(), &keyspace);
                }
                self.context.send_reply(rpc_id, self.compactions.report(&keyspace));
            }
            // The admission stores a partition hint and unwraps a passing call. A forward needs a proposer.
            Call::HintPartition { .. } | Call::Passing(_) | Call::Forward(_) | Call::Unknown => {
                self.context.refuse_rpc(rpc_id, ReplicaError::Invalid);
            }
        }
    }

    /// A write was committed, or failed, or timed out. After a failure it may or may not survive,
    /// so the coordinator gets no response and times out.
    #[inline(always)]
    pub fn complete_replica_write(self: &Rc<Self>, write: &ReplicaWrite, committed: bool) {
        self.follow_doubts();
        let rpc_id = write.rpc_id;
        if let Some(location) = &write.hint {
            self.store.hints().mark_location(**location);
        }
        if committed {
            self.context.send_answer(rpc_id, Answer::Stored);
        } else {
            self.context.send_to_control(ControlMessage::ResponseLost { rpc_id });
        }
    }
}
