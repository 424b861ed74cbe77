//! PUT, DELETE, MUTATE and RESTORE: executes the plan of a write.
//!
//! As the only or the issuing replica, this core applies the write to the stored object. If the
//! partition has other replicas, the control core gets the new object and collects the rest of the quorum.

mod backlog;
mod groups;
mod second_pass;

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

use coronet_ring::PartitionId;
use coronet_ring::causality::object::count_actors;
use coronet_ring::causality::retired::MAX_UNWORN_ACTORS;
use coronet_ring::causality::touch;
use coronet_ring::causality::update::{ChangeError, WriteKind};
use coronet_ring::consensus::Action;
use coronet_ring::rpc::operation::Terms;

use self::backlog::{Backlog, limit_waiting_bytes};
use self::groups::Groups;
use self::second_pass::ColdWrite;
use super::key_write::{KeyWrite, Verb};
use super::local_write::{Applied, LocalWrite, QueuedWrite, Scratch};
use super::plan::{Issuing, KeyspaceRules, Pass, WriteWay, plan_write};
use super::replies::Replies;
use super::router::{KeyTarget, RoutedRequest, Router};
use crate::node::counters::count;
use crate::node::message::{
    FastOperation, FastPut, MAX_RECORD_BYTES, Operation, ReplyDetail, Sequel,
};
use crate::node::request::Order;
use crate::node::shard::connections::Connections;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{ClientAck, OpenKeyspace, Store, UncommittedWrite, build_delta};
use crate::node::task_pool::TaskPool;
use crate::node::{NodeEnv, PendingReply, to_micros};

/// How far this core has come as the issuing replica.
#[expect(clippy::large_enum_variant, reason = "only returned, never stored")]
enum Issued {
    /// The coordinator chooses the issuing replica.
    No,
    /// The write could take the fast path if its key were in memory and unlocked.
    NeedsRead,
    ForCoordinator(Operation),
    OnFastPath,
}

pub(super) struct Writes<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
    replies: Rc<Replies<E>>,
    backlog: Backlog,
    /// Shared with the writes that wait for the lock of their key.
    scratch: Rc<RefCell<Scratch>>,
    queued_bytes: Rc<Cell<usize>>,
    groups: Groups<E>,
    cold_writes: TaskPool<ColdWrite<E>>,
    /// Identifies the commit of the next write that the control core coordinates.
    next_rpc_id: Cell<u64>,
}

impl<E: NodeEnv> Writes<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        connections: &Rc<Connections<E>>,
        router: &Rc<Router<E>>,
        replies: &Rc<Replies<E>>,
    ) -> Self {
        Writes {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
            router: Rc::clone(router),
            replies: Rc::clone(replies),
            backlog: Backlog::new(context.limits()),
            scratch: Rc::default(),
            queued_bytes: Rc::default(),
            groups: Groups::new(),
            cold_writes: TaskPool::new(),
            next_rpc_id: Cell::new(Operation::first_rpc_id(context.me())),
        }
    }

    pub(super) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    pub(super) fn execute_write(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        keyspace: &Rc<OpenKeyspace<E>>,
        reply: &mut PendingReply,
        pass: Pass,
    ) -> Result<ReplyState, RequestError> {
        let Some(key) = self.router.route_key(keyspace, request, reply) else {
            return self.router.forward_request(request, reply);
        };
        let (routed, route) = (&RoutedRequest { request, keyspace, key }, reply.to.route);
        let mut write = KeyWrite::new(&self.store, routed, reply)?;
        let set = self.context.require_replicas(key.leaf, keyspace.replication())?;
        let replicas = self.router.describe_replicas((keyspace, key), &set, request.now);
        let rules = KeyspaceRules {
            needs_round: keyspace.needs_round(&self.context, request.header, route.is_redis()),
            is_linearizable: keyspace.is_linearizable(&self.context),
            can_combine_writes: keyspace.can_combine_writes(),
        };
        let way = plan_write(&write, (route, pass), rules, &replicas)?;
        let is_new =
            pass != Pass::Second && matches!(route.order, Order::Unordered | Order::Requested);
        if is_new && !matches!(way, WriteWay::Backlog { .. }) {
            self.count_write(&write);
        }
        match way {
            WriteWay::Backlog { can_be_absorbed } => {
                self.hold_write(routed, reply, can_be_absorbed)?
            }
            WriteWay::Round { terms, sequel } => {
                self.start_round(routed, write, reply, (terms, sequel))
            }
            WriteWay::OnlyCopy { can_join_group } => {
                write.bind_token();
                let has_fallback = !set.fallbacks.is_empty();
                self.write_only_copy(routed, &write, reply, (can_join_group, has_fallback))?;
            }
            WriteWay::Issuer { can_join_group } => {
                write.bind_token();
                self.issue_write(routed, &write, reply, (can_join_group, pass))?;
            }
            WriteWay::Coordinator { is_for_first_replica } => {
                write.bind_token();
                self.start_coordinator(routed, &write, reply, is_for_first_replica);
            }
        }
        Ok(ReplyState::Pending)
    }

    #[inline(never)]
    fn start_round(
        &self,
        routed: &RoutedRequest<'_, E>,
        write: KeyWrite<'_>,
        reply: &mut PendingReply,
        (terms, sequel): (Terms, Option<Sequel>),
    ) {
        let RoutedRequest { request, keyspace, key } = *routed;
        if reply.to.route.order == Order::Unordered {
            reply.to.route.order = Order::Implied;
        }
        let mut client = routed.to_client_reply(reply);
        if let Some(sequel) = sequel {
            client.detail = ReplyDetail::Sequel(sequel, Box::new(request.to_held()));
        }
        let deadline = match sequel {
            Some(Sequel::PlainDeletion) => write.options.deadline.midpoint(to_micros(request.now)),
            Some(Sequel::Spread) | None => write.options.deadline,
        };
        let proposal = write.into_proposal(&self.store, keyspace, terms);
        self.router.start_proposer(client, (keyspace, key), Some(proposal), deadline);
    }

    #[inline(never)]
    fn start_coordinator(
        &self,
        routed: &RoutedRequest<'_, E>,
        write: &KeyWrite<'_>,
        reply: &PendingReply,
        is_for_first_replica: bool,
    ) {
        let operation = Operation::Put { request: write.to_put_request(), is_for_first_replica };
        let client = routed.to_client_reply(reply);
        self.router.start_coordinator(client, routed.keyspace, routed.key, operation);
    }

    #[inline(always)]
    fn write_only_copy(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        write: &KeyWrite<'_>,
        reply: &PendingReply,
        (can_join_group, has_fallback): (bool, bool),
    ) -> Result<(), RequestError> {
        let (keyspace, scratch) = (routed.keyspace, &mut *self.borrow_scratch(routed));
        if can_join_group && self.must_join_group(keyspace, write, &scratch.key) {
            let member = self.queue_write(keyspace, reply, write)?;
            self.join_group(member, &scratch.key, Issuing::OnlyCopy);
            return Ok(());
        }
        let local = LocalWrite { store: &self.store, keyspace: keyspace.as_ref(), write };
        match local.apply_to_only_copy(scratch, reply) {
            Ok(true) => {}
            Ok(false) => {
                let replacement = local.describe_replacement();
                let update = self.queue_write(keyspace, reply, write)?.into_key_update();
                self.store.update_after_read(keyspace, &scratch.key, replacement, update);
            }
            Err(error) if has_fallback && error.is_full_or_busy() => {
                self.start_coordinator(routed, write, reply, false);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    #[inline(always)]
    fn issue_write(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        write: &KeyWrite<'_>,
        reply: &PendingReply,
        (can_join_group, pass): (bool, Pass),
    ) -> Result<(), RequestError> {
        let (keyspace, scratch) = (routed.keyspace, &mut *self.borrow_scratch(routed));
        if can_join_group && self.must_join_group(keyspace, write, &scratch.key) {
            let member = self.queue_write(keyspace, reply, write)?;
            self.join_group(member, &scratch.key, Issuing::FirstCopy);
            return Ok(());
        }
        let local = LocalWrite { store: &self.store, keyspace: keyspace.as_ref(), write };
        match self.apply_as_issuer(scratch, &local, &routed.to_target(reply))? {
            Issued::OnFastPath => {}
            Issued::ForCoordinator(operation) => {
                let client = routed.to_client_reply(reply);
                self.router.start_coordinator(client, keyspace, routed.key, operation);
            }
            Issued::NeedsRead if pass != Pass::Second && write.bytes <= MAX_RECORD_BYTES => {
                self.repeat_after_read(routed, scratch.key.clone(), reply.clone());
            }
            Issued::No | Issued::NeedsRead => self.start_coordinator(routed, write, reply, false),
        }
        Ok(())
    }

    /// The buffers, with the engine key of the request.
    #[inline(always)]
    fn borrow_scratch(&self, routed: &RoutedRequest<'_, E>) -> RefMut<'_, Scratch> {
        let mut scratch = self.scratch.borrow_mut();
        scratch.key.clear();
        write_engine_key(routed.key.leaf.partition, routed.key.key, &mut scratch.key);
        scratch
    }

    #[inline(never)]
    fn queue_write(
        &self,
        keyspace: &Rc<OpenKeyspace<E>>,
        reply: &PendingReply,
        write: &KeyWrite<'_>,
    ) -> Result<QueuedWrite<E>, RequestError> {
        if self.queued_bytes.get() >= limit_waiting_bytes(self.context.limits()) {
            count(&self.context.counters().requests_shed);
            return Err(RequestError::overloaded());
        }
        self.queued_bytes.update(|total| total + write.value.len());
        Ok(QueuedWrite {
            queued_bytes: Rc::clone(&self.queued_bytes),
            connections: Rc::clone(&self.connections),
            scratch: Rc::clone(&self.scratch),
            keyspace: Rc::clone(keyspace),
            reply: reply.clone(),
            write: write.clone().into_owned(),
        })
    }

    #[inline]
    fn count_write(&self, write: &KeyWrite<'_>) {
        let counters = self.context.counters();
        match write.verb {
            Verb::Mutate | Verb::Touch => return count(&counters.mutations),
            Verb::Conditional if write.action() == Some(Action::Delete) => {
                return count(&counters.deletes);
            }
            Verb::Conditional => return count(&counters.puts),
            Verb::Put | Verb::Restore => count(&counters.puts),
            Verb::Delete => count(&counters.deletes),
        }
        if write.context.is_none() {
            count(&counters.blind_writes);
        }
    }

    pub(super) fn recycle_ack(&self, ack: Box<ClientAck>) {
        self.scratch.borrow_mut().recycle_ack(ack);
    }

    /// Applies a write to the first of several copies, unless that takes disk reads or the copies
    /// of other replicas, or the engine refuses it: another replica may be faster.
    fn apply_as_issuer(
        &self,
        scratch: &mut Scratch,
        local: &LocalWrite<'_, E>,
        target: &KeyTarget<'_, E>,
    ) -> Result<Issued, RequestError> {
        let (kind, options) = (local.write.kind(), &local.write.options);
        let is_fast = kind == WriteKind::Plain
            && options.min_racks <= 1
            && self.context.has_fast_path(target.reply);
        let mut delta = None;
        let (mut base, mut is_base_lasting) = (None, false);
        let mut needs_lookup = false;
        let change = local.write.to_change();
        let applied =
            local.apply_to_cached_copy(scratch, Issuing::FirstCopy, |issuer, old, new| {
                needs_lookup = issuer.needs_lookup(&change);
                delta = build_delta(kind, issuer.entry.stored, new);
                // A worn key sheds actors, and a deletion may be that of a typed value.
                let seen_actors = change.context.map_or(0, |seen| seen.vector().len());
                let is_plain = change.value.is_some()
                    && count_actors(old.as_bytes()) + seen_actors < MAX_UNWORN_ACTORS;
                base = (is_fast && is_plain).then(|| old.hash_head());
                is_base_lasting = is_plain && old.find_lasting_dot().is_some();
            });
        let applied = match applied {
            _ if needs_lookup => return Ok(Issued::No),
            Ok(Some(Err(ChangeError::Changed))) if touch::is_touch(&change) => {
                return Ok(Issued::No);
            }
            Ok(Some(Err(error))) if self.store.dots().can_be_stale(&error) => {
                return Ok(Issued::No);
            }
            Ok(None) if is_fast => return Ok(Issued::NeedsRead),
            Ok(Some(Err(ChangeError::Stored(_))) | None) | Err(_) => return Ok(Issued::No),
            Ok(Some(applied)) => applied?,
        };
        let Ok(written) = local.store_object(scratch) else {
            return Ok(Issued::No);
        };
        let Applied { hlc, siblings, is_retry } = applied;
        // An earlier attempt may have ended before its second step.
        if is_fast && !is_retry && scratch.object.len() <= MAX_RECORD_BYTES {
            let base_sum = is_base_lasting.then_some(scratch.stored_sum.lasting);
            let rpc_id = self.router.start_fast_request(target, |batch| {
                let object = batch.arena.push(&scratch.object);
                let context = batch.arena.push(&scratch.context);
                let options = options.clone();
                FastOperation::Put(FastPut {
                    options,
                    object,
                    base,
                    base_sum,
                    context,
                    hlc,
                    siblings,
                })
            });
            self.store.queue_response(written, rpc_id);
            return Ok(Issued::OnFastPath);
        }
        let rpc_id = self.queue_commit(written, target.key.leaf.partition);
        let object = std::mem::take(&mut scratch.object);
        Ok(Issued::ForCoordinator(scratch.to_operation(applied, (object, delta), options, rpc_id)))
    }

    /// Returns the id under which the control core learns of the commit.
    fn queue_commit(&self, written: UncommittedWrite, partition: PartitionId) -> u64 {
        let rpc_id = self.context.choose_control_core(partition).tag_rpc_id(self.next_rpc_id.get());
        self.next_rpc_id.update(|id| id + 1);
        self.store.queue_response(written, rpc_id);
        rpc_id
    }
}
