//! A client's write to one key, and the forms in which its ways pass it on.

use std::borrow::Cow;
use std::time::Duration;

use coronet_net::codec::Request;
use coronet_net::{ErrorCode, Quorum, RequestFlags, RequestHeader};
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::repetition::{Repetition, toggle_binding};
use coronet_ring::causality::rules::WriteRules;
use coronet_ring::causality::update::{Attempt, Change, ChangeError, WriteKind};
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::data_types::MutationError;
use coronet_ring::rpc::operation::{self, Terms};
use coronet_ring::rpc::{ClientWrite, PutOptions, PutRequest};
use coronet_ring::{CausalContext, Conflicts, Token};

use super::router::RoutedRequest;
use crate::node::request::Order;
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::{BlindWrites, NodeEnv, PendingReply};

/// What a write does with its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Put,
    Delete,
    /// Changes only the expiry.
    Touch,
    /// The value is an encoded mutation.
    Mutate,
    /// The value is an encoded object of a backup.
    Restore,
    /// The value is an encoded [`ConditionalWrite`].
    Conditional,
}

/// A write with the defaults of its keyspace and node. It borrows from its request until it waits
/// for the lock of its key.
#[derive(Debug, Clone)]
pub(super) struct KeyWrite<'a> {
    pub verb: Verb,
    pub value: Cow<'a, [u8]>,
    /// As the client has sent it.
    pub encoded_context: Cow<'a, [u8]>,
    pub context: Option<CausalContext>,
    pub rules: WriteRules,
    pub conflicts: Conflicts,
    pub token: Option<Token>,
    /// The application has chosen the token.
    pub has_given_token: bool,
    /// Some replica may have applied an earlier attempt.
    pub is_retry: bool,
    pub repetition: Option<Repetition>,
    pub attempt: Option<Attempt>,
    /// That of the keyspace.
    pub ttl: Option<Duration>,
    /// Milliseconds, if the client has requested the expiry as a duration.
    pub lifetime: Option<u64>,
    /// The client has named a W.
    pub has_named_quorum: bool,
    pub options: PutOptions,
    pub key_hash: u64,
    /// Hash of key and keyspace, to which contexts are bound.
    pub hash: u64,
    /// Length of the request.
    pub bytes: usize,
}

impl<'a> KeyWrite<'a> {
    /// An invalid context is an error: if it were ignored, the write could destroy siblings that
    /// the client never saw, or leave some that it meant to replace.
    #[inline(always)]
    pub fn new<E: NodeEnv>(
        store: &Store<E>,
        routed: &RoutedRequest<'a, E>,
        reply: &PendingReply,
    ) -> Result<Self, RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        let (node, header, order) = (store.context(), request.header, reply.to.route.order);
        let (verb, encoded_context, value) = split_body(&request.body, header)?;
        let needs_context = verb == Verb::Conditional
            && ConditionalWrite::decode(value)
                .is_some_and(|it| it.condition == Condition::Unchanged);
        let context = match needs_context || !encoded_context.is_empty() {
            true => Some(
                CausalContext::decode(encoded_context, key.hash, node.config().context_secret)
                    .map_err(|error| RequestError::new(ErrorCode::BadContext, error.to_string()))?,
            ),
            false => None,
        };
        let conflicts = resolve_conflict_policy(header, keyspace.conflicts);
        let is_blind = context.is_none() && !matches!(verb, Verb::Mutate | Verb::Touch);
        let has_given_token = header.flags.contains(RequestFlags::GIVEN_TOKEN);
        let is_retry = header.flags.contains(RequestFlags::RETRY);
        let repetition = match request.token {
            None => None,
            Some(_) if has_given_token => Some(Repetition::GivenToken),
            Some(_) if is_retry => Some(Repetition::Retry),
            Some(_) => (order == Order::AbandonedInDoubt).then_some(Repetition::Failover),
        };
        let is_relative = header.flags.contains(RequestFlags::LIFETIME);
        Ok(KeyWrite {
            verb,
            value: value.into(),
            encoded_context: encoded_context.into(),
            context,
            rules: WriteRules {
                replace: conflicts == Conflicts::LastWriteWins
                    || (is_blind && node.live().blind_writes == BlindWrites::Replace),
                if_unchanged: header.flags.contains(RequestFlags::IF_UNCHANGED)
                    && verb != Verb::Conditional,
                expiry: header.resolve_expiry(|| store.engine().wall_micros()),
            },
            conflicts,
            token: request.token.copied(),
            has_given_token,
            is_retry: is_retry || order == Order::Agreed,
            repetition,
            attempt: store.dots().build_attempt(header.first_attempt),
            ttl: keyspace.settings.ttl,
            lifetime: header.expiry.filter(|_| is_relative).map(|millis| millis.0),
            has_named_quorum: header.w != Quorum::DEFAULT,
            options: node.build_put_options(header, keyspace.quorum_defaults(), reply.to.arrived),
            key_hash: request.key_hash,
            hash: key.hash,
            bytes: request.bytes,
        })
    }

    pub fn into_owned(self) -> KeyWrite<'static> {
        KeyWrite {
            value: self.value.into_owned().into(),
            encoded_context: self.encoded_context.into_owned().into(),
            ..self
        }
    }

    #[inline]
    pub fn kind(&self) -> WriteKind {
        match self.verb {
            Verb::Mutate if self.is_retry => WriteKind::RetriedMutation,
            // Replicas know a touch as a mutation without bytes.
            Verb::Mutate | Verb::Touch => WriteKind::Mutation,
            Verb::Restore => WriteKind::Restore,
            Verb::Put | Verb::Delete | Verb::Conditional => WriteKind::Plain,
        }
    }

    pub fn action(&self) -> Option<Action<'_>> {
        Some(match self.verb {
            Verb::Put | Verb::Restore => Action::Put(&self.value),
            Verb::Delete => Action::Delete,
            Verb::Touch => Action::Touch,
            Verb::Mutate => Action::Mutate(&self.value),
            Verb::Conditional => ConditionalWrite::decode(&self.value)?.action,
        })
    }

    /// A token that the application has chosen is bound to its request, so that it can drop no other
    /// write. Call once, before the write goes to an issuing replica.
    #[inline(always)]
    pub fn bind_token(&mut self) {
        if self.must_bind_token() {
            self.token = self.find_bound_token();
        }
    }

    #[cold]
    fn find_bound_token(&self) -> Option<Token> {
        Some(toggle_binding(self.token.as_ref()?, &self.to_change()))
    }

    fn must_bind_token(&self) -> bool {
        self.has_given_token && !seeded(Bug::TokenNotBound)
    }

    /// For this core as the issuing replica.
    #[inline]
    pub fn to_change(&self) -> Change<'_> {
        debug_assert_ne!(self.verb, Verb::Conditional, "only a round tests a condition");
        Change {
            kind: self.kind(),
            value: (self.verb != Verb::Delete).then_some(&self.value),
            context: self.context.as_ref(),
            token: self.token.as_ref(),
            attempt: self.attempt,
            ttl: self.ttl,
            rules: self.rules,
        }
    }

    /// For a coordinator, which chooses the issuing replica.
    pub fn to_put_request(&self) -> PutRequest {
        let change = self.to_change();
        let write = ClientWrite {
            kind: change.kind,
            value: change.value.map(<[u8]>::to_vec),
            context: self.encoded_context.to_vec(),
            token: self.token,
            first_attempt: self.attempt.map(|attempt| attempt.first),
            is_last_resort: false,
            rules: self.rules,
        };
        PutRequest { write, repetition: self.repetition, options: self.options.clone() }
    }

    /// For a proposer.
    pub fn into_proposal<E: NodeEnv>(
        self,
        store: &Store<E>,
        keyspace: &OpenKeyspace<E>,
        terms: Terms,
    ) -> operation::Write {
        let (node, now) = (store.context(), store.engine().wall_micros());
        let is_plain = self.verb != Verb::Conditional;
        let body = match self.action().filter(|_| is_plain) {
            Some(action) => ConditionalWrite::new(Condition::Always, action).encode(),
            None => self.value.to_vec(),
        };
        let must_bind_token = self.must_bind_token();
        let random = || u128::from(node.env().random());
        let mut write = operation::Write {
            body,
            context: self.context.unwrap_or_default(),
            // The proposer needs a token to try another leader.
            token: self.token.unwrap_or_else(|| (random() << 64 | random()).to_le_bytes()),
            repetition: self.repetition,
            first_attempt: self.attempt.map_or(now, |attempt| attempt.first),
            rules: self.rules,
            ttl: self.ttl,
            conflicts: self.conflicts,
            max_value_bytes: node.limits().max_value_bytes,
            can_have_imports: node.can_have_imports(),
            surroundings: store.dots().describe_surroundings(keyspace.id, now),
            is_plain,
            terms,
        };
        if must_bind_token {
            write.token = write.toggle_binding();
        }
        write
    }
}

/// Returns the verb, the context and the value.
#[inline(always)]
fn split_body<'a>(
    body: &Request<'a>,
    header: &RequestHeader,
) -> Result<(Verb, &'a [u8], &'a [u8]), RequestError> {
    let is_touch = header.flags.contains(RequestFlags::TOUCH)
        && !(header.expiry.is_some() && seeded(Bug::ExpiryRewritesValue));
    Ok(match *body {
        Request::Put(put) if header.flags.contains(RequestFlags::LINEARIZABLE) => {
            (Verb::Conditional, put.context, put.value)
        }
        Request::Put(put) if is_touch => (Verb::Touch, put.context, &[]),
        Request::Put(put) => (Verb::Put, put.context, put.value),
        Request::Mutate(put) if put.value.is_empty() => {
            return Err(ChangeError::Mutation(MutationError::Malformed).into());
        }
        Request::Mutate(put) => (Verb::Mutate, put.context, put.value),
        Request::Restore(put) => (Verb::Restore, put.context, put.value),
        Request::Delete(delete) => (Verb::Delete, delete.context, &[]),
        _ => {
            let text = "the request is not a write: report this as a bug";
            return Err(RequestError::new(ErrorCode::Internal, text));
        }
    })
}
