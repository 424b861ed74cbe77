//! Describes a client's write for a proposer.

use crate::node::request::Order;
use coronet_net::codec::{DeleteBody, PutBody, Request};
use coronet_net::{ErrorCode, Quorum, RequestFlags};
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::coordinate::put::PutCoordinator;
use coronet_ring::quorum::QuorumMode;
use coronet_ring::rpc::PutOptions;
use coronet_ring::rpc::operation::{PlainRules, Terms, Write};
use coronet_ring::{CausalContext, Conflicts};

use super::parsed_write::{find_repetition, is_touch, must_bind_token};
use super::router::RoutedRequest;
use crate::node::counters::count;
use crate::node::shard::context::Context;
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::shard::store::Store;
use crate::node::{BlindWrites, NodeEnv, PendingReply};

pub(super) struct Proposal<'a, E: NodeEnv> {
    pub store: &'a Store<E>,
    pub routed: &'a RoutedRequest<'a, E>,
    pub reply: &'a PendingReply,
    /// The write is an [agreed](super::agreed) mutation, which reaches a larger quorum by a retry.
    pub is_agreed: bool,
}

impl<E: NodeEnv> Proposal<'_, E> {
    fn context(&self) -> &Context<E> {
        self.store.context()
    }

    /// `None` for a read.
    pub(super) fn build_write(&self) -> Result<Option<Write>, RequestError> {
        let mut write = self.build_unbound()?;
        if let Some(write) = &mut write
            && must_bind_token(self.routed.request.header)
        {
            write.token = write.toggle_binding();
        }
        Ok(write)
    }

    fn build_unbound(&self) -> Result<Option<Write>, RequestError> {
        let request = self.routed.request;
        let (context, action) = match request.body {
            Request::Put(put) if self.reply.to.route.order != Order::Implied => {
                return self.build_conditional(&put).map(Some);
            }
            Request::Put(put) if is_touch(request.header) => (put.context, Action::Touch),
            Request::Put(put) | Request::Restore(put) => (put.context, Action::Put(put.value)),
            Request::Mutate(put) => (put.context, Action::Mutate(put.value)),
            Request::Delete(DeleteBody { context, .. }) => (context, Action::Delete),
            _ => {
                count(&self.context().counters().gets);
                return Ok(None);
            }
        };
        self.build_plain(context, action).map(Some)
    }

    fn build_conditional(&self, put: &PutBody<'_>) -> Result<Write, RequestError> {
        let header = self.routed.request.header;
        let request = ConditionalWrite::decode(put.value);
        let needs_context = request.is_some_and(|it| it.condition == Condition::Unchanged);
        let context = Some(put.context).filter(|bytes| needs_context || !bytes.is_empty());
        let action = request.map(|it| it.action);
        let counters = self.context().counters();
        count(if action == Some(Action::Delete) { &counters.deletes } else { &counters.puts });
        let mut terms = self.build_terms();
        // RESP names a W for the commands that Redis clients know as plain ones.
        if self.reply.to.route.is_redis() && header.w != Quorum::DEFAULT {
            terms.is_dated = true;
            self.require_quorum(&mut terms)?;
        }
        self.build_any(put.value.to_vec(), context, terms)
    }

    /// The write does to the current object what it would do to the copy of its issuing replica.
    fn build_plain(&self, context: &[u8], action: Action<'_>) -> Result<Write, RequestError> {
        let RoutedRequest { request, keyspace, .. } = *self.routed;
        let context = Some(context).filter(|bytes| !bytes.is_empty());
        let counters = self.context().counters();
        let mut terms = self.build_terms();
        let is_lww =
            resolve_conflict_policy(request.header, keyspace.conflicts) == Conflicts::LastWriteWins;
        let is_blind_sibling = self.context().live().blind_writes == BlindWrites::Siblings;
        terms.is_restore = matches!(request.body, Request::Restore(_));
        let (counter, spares_unseen) = match action {
            _ if terms.is_restore => (&counters.puts, true),
            Action::Put(_) => (&counters.puts, !is_lww && (context.is_some() || is_blind_sibling)),
            Action::Delete => (&counters.deletes, !is_lww && context.is_some()),
            Action::Touch => (&counters.mutations, true),
            _ => (&counters.mutations, context.is_some()),
        };
        count(counter);
        if !self.is_agreed {
            terms.spares_unseen = spares_unseen;
            terms.is_dated = !spares_unseen && !matches!(action, Action::Mutate(_));
            self.require_quorum(&mut terms)?;
        }
        let body = ConditionalWrite::new(Condition::Always, action).encode();
        let mut write = self.build_any(body, context, terms)?;
        let if_unchanged = request.header.flags.contains(RequestFlags::IF_UNCHANGED);
        write.plain_rules = Some(PlainRules { if_unchanged });
        Ok(write)
    }

    fn build_terms(&self) -> Terms {
        let RoutedRequest { request, keyspace, .. } = *self.routed;
        let is_relative = request.header.flags.contains(RequestFlags::LIFETIME);
        Terms {
            lifetime: request.header.expiry.filter(|_| is_relative).map(|millis| millis.0),
            is_linearizable: keyspace.is_linearizable(self.context()),
            ..Terms::default()
        }
    }

    /// Adds what the request asks for beyond a majority, or refuses it.
    fn require_quorum(&self, terms: &mut Terms) -> Result<(), RequestError> {
        let RoutedRequest { request, keyspace, key } = *self.routed;
        let defaults = keyspace.quorum_defaults();
        let options = self.context().build_put_options(request.header, defaults, request.now);
        let options = PutOptions { mode: QuorumMode::Strict, ..options };
        let set = self.context().replicas(key.leaf, keyspace.replication());
        let replicas = set.replicas.len();
        let Some(required) = options.quorum.count_required(replicas) else {
            return Err((&options.quorum.to_out_of_range_error(replicas)).into());
        };
        let to_u8 = |count| u8::try_from(count).unwrap_or(u8::MAX);
        terms.min_acks = if required > replicas / 2 + 1 { to_u8(required) } else { 0 };
        terms.min_racks = if options.min_racks > 1 { options.min_racks } else { 0 };
        if terms.needs_spread() && !PutCoordinator::can_succeed(&options, &set) {
            let racks = match terms.min_racks {
                0 => String::new(),
                racks => format!(" on {racks} racks"),
            };
            let text = format!(
                "too few replicas are reachable for W = {required}{racks}: retry when more are back, \
                 or ask for a majority, as with `--w quorum`"
            );
            return Err(RequestError::new(ErrorCode::NotEnoughReplicas, text));
        }
        Ok(())
    }

    fn build_any(
        &self,
        body: Vec<u8>,
        context: Option<&[u8]>,
        terms: Terms,
    ) -> Result<Write, RequestError> {
        let RoutedRequest { request, keyspace, key } = *self.routed;
        let now = self.store.engine().wall_micros();
        let mut write = Write::default();
        if let Some(bytes) = context {
            let secret = self.context().config().context_secret;
            write.context = CausalContext::decode(bytes, key.hash, secret)
                .map_err(|error| RequestError::new(ErrorCode::BadContext, error.to_string()))?;
        }
        let random = || u128::from(self.context().env().random());
        write.body = body;
        // The proposer needs a token to try another leader.
        write.token =
            request.token.copied().unwrap_or_else(|| (random() << 64 | random()).to_le_bytes());
        write.repetition = request.token.and(find_repetition(request.header));
        write.first_attempt = request.header.first_attempt.unwrap_or(now);
        write.expiry = request.header.resolve_expiry(|| now);
        write.ttl = keyspace.settings.ttl;
        write.conflicts = resolve_conflict_policy(request.header, keyspace.conflicts);
        write.max_value_bytes = self.context().limits().max_value_bytes;
        write.can_have_imports = self.context().can_have_imports();
        write.surroundings = self.store.dots().describe_surroundings(keyspace.id, now);
        let can_share = keyspace.can_combine_writes() && !terms.is_restore && !terms.needs_spread();
        write.terms = Terms { can_share, ..terms };
        Ok(write)
    }
}
