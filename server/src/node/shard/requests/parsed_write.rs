//! What the header of a client's write asks for.

use std::time::Duration;

use coronet_net::{Op, RequestFlags, RequestHeader};
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::repetition::Repetition;
use coronet_ring::causality::update::{Attempt, Change, WriteKind};
use coronet_ring::rpc::{ClientWrite, PutOptions, PutRequest};
use coronet_ring::{CausalContext, Expiry, Token};

use crate::node::Operation;

/// A client's write without its value.
pub(super) struct ParsedWrite {
    pub kind: WriteKind,
    pub context: Option<CausalContext>,
    pub token: Option<Token>,
    pub repetition: Option<Repetition>,
    /// When the client first sent the write, in microseconds since the Unix epoch.
    pub first_attempt: Option<u64>,
    pub attempt: Option<Attempt>,
    pub ttl: Option<Duration>,
    /// The expiry that the client has requested.
    pub expiry: Option<Expiry>,
    pub if_unchanged: bool,
    /// Also replaces siblings that the context does not cover.
    pub replace: bool,
    pub options: PutOptions,
    /// Hash of key and keyspace, to which contexts are bound.
    pub hash: u64,
}

impl ParsedWrite {
    pub(super) fn to_change<'a>(&'a self, value: Option<&'a [u8]>) -> Change<'a> {
        let context = self.context.as_ref();
        let token = self.token.as_ref();
        Change {
            kind: self.kind,
            value,
            context,
            replace: self.replace,
            token,
            attempt: self.attempt,
            ttl: self.ttl,
            expiry: self.expiry,
            if_unchanged: self.if_unchanged,
        }
    }

    /// For a coordinator that chooses the issuing replica. `context`: as the client has sent it.
    pub(super) fn to_operation(&self, context: &[u8], value: Option<&[u8]>) -> Operation {
        let write = ClientWrite {
            kind: self.kind,
            value: value.map(<[u8]>::to_vec),
            context: context.to_vec(),
            replace: self.replace,
            token: self.token,
            first_attempt: self.first_attempt,
            expiry: self.expiry,
            if_unchanged: self.if_unchanged,
            is_last_resort: false,
        };
        Operation::Put(PutRequest {
            write,
            repetition: self.repetition,
            options: self.options.clone(),
        })
    }
}

pub(super) fn is_touch(header: &RequestHeader) -> bool {
    header.flags.contains(RequestFlags::TOUCH)
        && !(header.expiry.is_some() && seeded(Bug::ExpiryRewritesValue))
}

/// A token that the application has chosen is bound to its request, so that it can drop no other
/// write.
#[inline]
pub(super) fn must_bind_token(header: &RequestHeader) -> bool {
    header.flags.contains(RequestFlags::GIVEN_TOKEN) && !seeded(Bug::TokenNotBound)
}

pub(super) fn find_repetition(header: &RequestHeader) -> Option<Repetition> {
    if header.flags.contains(RequestFlags::GIVEN_TOKEN) {
        return Some(Repetition::GivenToken);
    }
    header.flags.contains(RequestFlags::RETRY).then_some(Repetition::Retry)
}

pub(super) fn classify_write(header: &RequestHeader) -> WriteKind {
    match header.op {
        Op::Mutate if header.flags.contains(RequestFlags::RETRY) => WriteKind::RetriedMutation,
        Op::Mutate => WriteKind::Mutation,
        Op::Put if is_touch(header) => WriteKind::Mutation,
        Op::Restore => WriteKind::Restore,
        _ => WriteKind::Plain,
    }
}
