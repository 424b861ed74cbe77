//! The mutations that wait for the lock of a key are applied, stored and replicated together.
//!
//! A *group* has one place in the queue of the key, and takes further mutations until its turn. Each
//! has its own dot, receipt and result; a task collects the acknowledgments for all.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use coronet_lsm::CachedRead;
use coronet_lsm::env::TaskClass;
use coronet_ring::causality::update::Change;
use coronet_ring::data_types::{AppliedGroup, Mutation, can_apply_together};
use coronet_ring::rpc::PutOptions;
use coronet_ring::{Hlc, KeyspaceId};
use futures_util::future::{maybe_done, select};

use super::Writes;
use crate::node::counters::count;
use crate::node::map::{Map, new_map};
use crate::node::message::Waiter;
use crate::node::shard::engine_key::{StoredEntry, to_leaf, to_partition, to_user_key};
use crate::node::shard::error::RequestError;
use crate::node::shard::requests::key_write::KeyWrite;
use crate::node::shard::requests::local_write::{LocalWrite, QueuedWrite};
use crate::node::shard::requests::pace::measure_timeout;
use crate::node::shard::requests::plan::{Issuing, choose_issuing};
use crate::node::shard::requests::router::HashedKey;
use crate::node::shard::store::{
    KeyIssuer, KeyUpdate, OpenKeyspace, UpdateId, build_delta, is_slow_to_update,
};
use crate::node::{ClientReply, NodeEnv, Operation, PendingReply};

/// Bound the time that one step of a group takes beyond that of its value.
const MAX_STEP_MUTATIONS: usize = 128;
const MAX_STEP_BYTES: usize = 64 << 10;
/// From this age on, a write replaces nothing that was written since.
const LATE_AGE: Duration = Duration::from_secs(2);
/// A lookup may be stuck.
const MAX_LOOKUP_WAIT: Duration = Duration::from_millis(250);

/// A member for which this replica lags. Its coordinator brings the copies of the others, after which
/// the rest of the group needs no coordinators of its own.
struct Lookup<E: NodeEnv> {
    client: PendingReply,
    task: u32,
    key: Vec<u8>,
    followers: VecDeque<QueuedWrite<E>>,
}

struct Group<E: NodeEnv> {
    members: VecDeque<QueuedWrite<E>>,
    /// `None` while an ingestion has the key. The group then takes no further member.
    place: Option<UpdateId>,
}

/// Keyspace and engine key.
type GroupKey = (KeyspaceId, Vec<u8>);
type SharedGroup<E> = Rc<RefCell<Group<E>>>;

/// The newest group of each key, until its turn.
pub(super) struct Groups<E: NodeEnv>(RefCell<Map<GroupKey, SharedGroup<E>>>);

impl<E: NodeEnv> Groups<E> {
    pub(super) fn new() -> Self {
        Groups(RefCell::new(new_map()))
    }

    fn close(&self, id: &GroupKey, group: &SharedGroup<E>) {
        let mut open = self.0.borrow_mut();
        if open.get(id).is_some_and(|newest| Rc::ptr_eq(newest, group)) {
            open.remove(id);
        }
    }
}

/// Removals with a context, those without, and other mutations take separate steps. Moves those of
/// the first member's kind ahead, but none past one of its own connection.
fn gather_kind<E: NodeEnv>(members: &mut VecDeque<QueuedWrite<E>>) {
    let mut first_kind = None;
    let mut passed = BTreeSet::new();
    let candidates = members.drain(..members.len().min(2 * MAX_STEP_MUTATIONS));
    let (ahead, behind): (Vec<_>, Vec<_>) = candidates.partition(|member| {
        let mutation = Mutation::decode(&member.write.value).ok();
        let kind = (mutation.is_some_and(|it| it.is_removal()), member.write.context.is_some());
        let to = &member.reply.to;
        let conn = (to.waiter == Waiter::Client).then_some((to.core.0, to.conn));
        let is_ahead = *first_kind.get_or_insert(kind) == kind
            && conn.is_none_or(|conn| !passed.contains(&conn));
        passed.extend(conn.filter(|_| !is_ahead));
        is_ahead
    });
    ahead.into_iter().chain(behind).rev().for_each(|member| members.push_front(member));
}

impl<E: NodeEnv> Writes<E> {
    /// Whether the mutation has to wait for its key, and can share a step with others.
    #[inline(never)]
    pub(super) fn must_join_group(
        &self,
        keyspace: &OpenKeyspace<E>,
        write: &KeyWrite<'_>,
        engine_key: &[u8],
    ) -> bool {
        let is_slow = || {
            let read =
                keyspace.tree.get_latest_cached(engine_key, |it| it.is_some_and(is_slow_to_update));
            matches!(read, Ok(CachedRead::Done(true)))
        };
        (self.store.is_key_locked(keyspace.id, engine_key) || is_slow())
            && can_apply_together(&write.to_change())
    }

    /// Writes to the only copy retain their order, so they pass no other update of the key.
    pub(super) fn join_group(
        self: &Rc<Self>,
        member: QueuedWrite<E>,
        key: &[u8],
        issuing: Issuing,
    ) {
        let keyspace = Rc::clone(&member.keyspace);
        let id = (keyspace.id, key.to_vec());
        let last_update = self.store.find_last_update(keyspace.id, key);
        let newest = self.groups.0.borrow().get(&id).cloned();
        if let Some(group) = newest {
            let group = &mut *group.borrow_mut();
            if group.place.is_some()
                && (group.place == last_update || issuing == Issuing::FirstCopy)
            {
                return group.members.push_back(member);
            }
        }
        let group = Rc::new(RefCell::new(Group { members: [member].into(), place: None }));
        let update = Self::build_update(Rc::downgrade(self), Rc::clone(&group));
        self.store.update_after_read(&keyspace, key, None, update);
        let place = self.store.find_last_update(keyspace.id, key);
        group.borrow_mut().place = place.filter(|_| place != last_update);
        self.groups.0.borrow_mut().insert(id, group);
    }

    fn build_update(writes: Weak<Self>, group: SharedGroup<E>) -> KeyUpdate<E> {
        Box::new(move |store, key, stored| {
            let this = writes.upgrade()?;
            let keyspace = group.borrow().members.front()?.keyspace.id;
            this.groups.close(&(keyspace, key.to_vec()), &group);
            let mut state = group.borrow_mut();
            let written = this.take_step(&mut state.members, key, stored);
            let place = state.place.filter(|_| !state.members.is_empty());
            drop(state);
            if let Some(place) = place {
                store.continue_update(keyspace, key, (place, Self::build_update(writes, group)));
            }
            written
        })
    }

    /// Starts at least the first member. Returns the object if it has written one.
    fn take_step(
        self: &Rc<Self>,
        members: &mut VecDeque<QueuedWrite<E>>,
        key: &[u8],
        stored: Result<Option<&[u8]>, &coronet_lsm::Error>,
    ) -> Option<Vec<u8>> {
        let now = self.context.env().now();
        members.retain_mut(|member| {
            member.write.attempt =
                self.store.dots().build_attempt(member.write.attempt.map(|it| it.first));
            // With less than a quarter of its time, a write would likely end in doubt.
            let is_refused =
                now.since(member.reply.to.arrived) >= measure_timeout(&member.reply) * 3 / 4;
            if is_refused {
                count(&self.context.counters().requests_shed);
                self.connections.send_error(&member.reply, &RequestError::overloaded());
            }
            !is_refused
        });
        // The replicas may have changed while the group has waited.
        let QueuedWrite { keyspace, write, .. } = members.front()?;
        let hashed = HashedKey { key: to_user_key(key), hash: write.hash, leaf: to_leaf(key) };
        let set = self.context.replicas(hashed.leaf, keyspace.replication());
        let replicas = self.router.describe_replicas((keyspace, hashed), &set, now);
        let issuing = choose_issuing(&write.options, &replicas);
        if issuing == Issuing::FirstCopy {
            gather_kind(members);
        }
        if let (Ok(stored), true) = (stored, issuing != Issuing::Elsewhere)
            && let Some(object) = self.apply_members(members, StoredEntry { key, stored }, issuing)
        {
            return Some(object);
        }
        let first = members.pop_front()?;
        // Behind later writes it would end as "too old, possibly applied", though it has only waited.
        let is_large = stored.is_ok_and(|it| it.is_some_and(is_slow_to_update));
        if is_large
            && first.write.context.is_none()
            && now.since(first.reply.to.arrived) >= LATE_AGE
        {
            count(&self.context.counters().requests_shed);
            self.connections.send_error(&first.reply, &RequestError::overloaded());
            return None;
        }
        if issuing == Issuing::OnlyCopy {
            return first.run(&self.store, key, stored);
        }
        let request = first.write.to_put_request();
        let operation = Operation::Put { request, is_for_first_replica: false };
        let lags = |member: &QueuedWrite<E>| {
            let Ok(stored) = stored else { return false };
            let (dots, entry) = (self.store.dots(), StoredEntry { key, stored });
            let issuer = KeyIssuer { dots, keyspace: &member.keyspace, entry };
            issuer.needs_lookup(&member.write.to_change())
        };
        let mut reply = first.reply.clone();
        if issuing == Issuing::FirstCopy && lags(&first) && members.iter().any(lags) {
            let (task, to_task) = self.connections.tasks().open(&reply);
            let lookup = Lookup {
                client: std::mem::replace(&mut reply, to_task),
                task,
                key: key.to_vec(),
                followers: std::mem::take(members),
            };
            self.context.env().spawn(TaskClass::Foreground, Rc::clone(self).finish_lookup(lookup));
        }
        self.coordinate_member(&first, reply, key, operation);
        None
    }

    async fn finish_lookup(self: Rc<Self>, lookup: Lookup<E>) {
        let Lookup { client, task, key, followers } = lookup;
        let mut completed = pin!(maybe_done(self.connections.tasks().wait(task)));
        select(completed.as_mut(), pin!(self.context.env().sleep(MAX_LOOKUP_WAIT))).await;
        followers.into_iter().for_each(|member| self.join_group(member, &key, Issuing::FirstCopy));
        completed.as_mut().await;
        if let Some(completion) = completed.take_output() {
            self.replies.relay(&ClientReply::without_values(client), &completion);
        }
    }

    /// `None` if nothing was written, because the first member has to run alone.
    fn apply_members(
        self: &Rc<Self>,
        members: &mut VecDeque<QueuedWrite<E>>,
        entry: StoredEntry<'_>,
        issuing: Issuing,
    ) -> Option<Vec<u8>> {
        let scratch = &mut *self.scratch.borrow_mut();
        let group = self.build_object(members, entry, issuing, &mut scratch.object)?;
        let count = group.results.len();
        self.store.reserve_dots(to_partition(entry.key), count).ok()?;
        scratch.record_replaced(&self.store, entry);
        // The task has the latest deadline.
        let last = members.range(..count).max_by_key(|member| member.write.options.deadline)?;
        let QueuedWrite { keyspace, write, .. } = last;
        let local = LocalWrite { store: &self.store, keyspace: keyspace.as_ref(), write };
        // One second step repeats all removals, and is as late as the earliest.
        let attempts = members.range(..count).filter_map(|member| member.write.attempt);
        let attempt = attempts.min_by_key(|attempt| attempt.first);
        let removal =
            Change { attempt, token: None, value: Some(&group.removal), ..write.to_change() };
        let applied =
            local.encode_context((&removal, &group.last), issuing, &mut scratch.context).ok()?;
        let (task, reply) = self.connections.tasks().open(&last.reply);
        if entry.stored.is_some_and(is_slow_to_update) {
            scratch.object.shrink_to_fit();
            scratch.shared = Some(std::mem::take(&mut scratch.object).into());
        }
        let is_started = match issuing {
            Issuing::OnlyCopy => local.store_only_copy(scratch, applied, &reply).is_ok(),
            _ => local
                .store_object(scratch)
                .map(|written| {
                    let rpc_id = self.queue_commit(written, to_partition(entry.key));
                    let object = scratch.shared.as_deref().unwrap_or(&scratch.object).clone();
                    let delta = build_delta(write.kind(), entry.stored, &object);
                    let operation =
                        scratch.to_operation(applied, (object, delta), &write.options, rpc_id);
                    self.coordinate_member(last, reply.clone(), entry.key, operation);
                })
                .is_ok(),
        };
        scratch.shared = None;
        if !is_started {
            self.connections.tasks().cancel(task);
            return None;
        }
        for other in members.range(..count).filter(|it| !std::ptr::eq(*it, last)) {
            keyspace.client_data.record_write(entry.key, other.write.value.len());
        }
        let replies =
            members.drain(..count).map(|member| member.reply.clone()).zip(group.results).collect();
        self.context
            .env()
            .spawn(TaskClass::Foreground, Rc::clone(self).relay_results(task, replies));
        Some(std::mem::take(&mut scratch.object))
    }

    /// Applies the first members that ask for the same acknowledgments.
    fn build_object(
        &self,
        members: &VecDeque<QueuedWrite<E>>,
        entry: StoredEntry<'_>,
        issuing: Issuing,
        object: &mut Vec<u8>,
    ) -> Option<AppliedGroup> {
        let QueuedWrite { keyspace, write, .. } = members.front()?;
        let issuer = KeyIssuer { dots: self.store.dots(), keyspace, entry };
        let deadline = write.options.deadline;
        let mut changes = Vec::new();
        let mut bytes = 0;
        for member in members.iter().take(MAX_STEP_MUTATIONS) {
            let change = member.write.to_change();
            if bytes > MAX_STEP_BYTES
                || (PutOptions { deadline, ..member.write.options }) != write.options
                || (issuing == Issuing::FirstCopy && issuer.needs_lookup(&change))
            {
                break;
            }
            bytes += change.value.map_or(0, <[u8]>::len);
            changes.push(change);
        }
        object.clear();
        self.store.dots().apply_together(keyspace, entry, &changes, object)
    }

    fn coordinate_member(
        &self,
        member: &QueuedWrite<E>,
        reply: PendingReply,
        key: &[u8],
        operation: Operation,
    ) {
        let key = HashedKey { key: to_user_key(key), hash: member.write.hash, leaf: to_leaf(key) };
        let client = ClientReply::without_values(reply);
        self.router.start_coordinator(client, &member.keyspace, key, operation);
    }

    async fn relay_results(self: Rc<Self>, task: u32, members: Vec<(PendingReply, (Hlc, i64))>) {
        let completion = self.connections.tasks().wait(task).await;
        // A removal that is alone may have found more in its second step.
        let is_alone = members.len() == 1;
        for (reply, (hlc, result)) in members {
            let own = (!is_alone)
                .then(|| completion.with_own_result(|_| (hlc, result.to_le_bytes().into())));
            self.replies
                .relay(&ClientReply::without_values(reply), own.as_ref().unwrap_or(&completion));
        }
    }
}
