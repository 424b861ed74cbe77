//! Copies the promises and registers of a partition, ahead of the keys of a transfer or rebuild.

use super::codec::write_u64;
use super::register::{Ballot, Content, Register};
use crate::NodeId;
use crate::anti_entropy::leaves::{LeafSet, leaf_of};
use crate::bytes::Reader;
use crate::coordinate::message::{LeafKeysPage, ReplicaRequest, ReplicaResponse};
use crate::key_hash;

/// The released [`ReplicaRequest`] can get no further variant, so these mark a listing of forgotten
/// dots.
const LIST_PREFIX: &[u8] = b"list registers:\0";
const ADOPT_PREFIX: &[u8] = b"adopt registers:\0";

#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RegisterPage {
    /// The highest ballot that the source has seen; 0 if it has never taken part in a round.
    pub highest: Ballot,
    /// The first leaf of the next page; 0 after the last one.
    pub next: u8,
    pub registers: Vec<Register>,
}

impl RegisterPage {
    pub fn to_response(&self) -> ReplicaResponse {
        let next = Some(self.encode(&[]));
        ReplicaResponse::LeafKeys(LeafKeysPage { next, ..LeafKeysPage::default() })
    }

    fn encode(&self, prefix: &[u8]) -> Vec<u8> {
        let mut bytes = prefix.to_vec();
        write_u64(self.highest, &mut bytes);
        bytes.push(self.next);
        self.registers.iter().for_each(|register| register.write(&mut bytes));
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes);
        let mut page = Self { highest: reader.u64()?, next: reader.u8()?, registers: Vec::new() };
        while !reader.is_empty() {
            page.registers.push(Register::read(reader)?);
        }
        Some(page)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandoverRequest {
    /// The replica responds with a page that begins at this leaf.
    List(u8),
    /// The replica promises the ballot for the partition, and stores the registers whose ballot
    /// exceeds that of its own.
    Adopt(RegisterPage),
}

impl HandoverRequest {
    #[inline]
    pub fn is_listing(request: &ReplicaRequest) -> bool {
        matches!(request, ReplicaRequest::ListForgotten { after: Some(it) } if it.starts_with(LIST_PREFIX))
    }

    pub fn from_request(request: &ReplicaRequest) -> Option<Self> {
        let ReplicaRequest::ListForgotten { after: Some(bytes) } = request else { return None };
        match bytes.strip_prefix(LIST_PREFIX) {
            Some(&[leaf]) => Some(HandoverRequest::List(leaf)),
            _ => RegisterPage::decode(bytes.strip_prefix(ADOPT_PREFIX)?).map(Self::Adopt),
        }
    }
}

pub(crate) struct Handover {
    me: NodeId,
    source: NodeId,
    leaves: LeafSet,
    /// `None` at the end.
    request: Option<HandoverRequest>,
    is_pending: bool,
}

impl Handover {
    pub(crate) fn new(me: NodeId, source: NodeId, leaves: LeafSet) -> Self {
        Handover { me, source, leaves, request: Some(HandoverRequest::List(0)), is_pending: false }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.request.is_none()
    }

    pub(crate) fn next_request(&mut self) -> Option<(NodeId, ReplicaRequest)> {
        let (to, bytes) = match self.request.as_ref().filter(|_| !self.is_pending)? {
            HandoverRequest::List(leaf) => (self.source, [LIST_PREFIX, &[*leaf]].concat()),
            HandoverRequest::Adopt(page) => (self.me, page.encode(ADOPT_PREFIX)),
        };
        self.is_pending = true;
        Some((to, ReplicaRequest::ListForgotten { after: Some(bytes) }))
    }

    /// `None` if the request has failed.
    pub(crate) fn on_response(&mut self, response: &ReplicaResponse) -> Option<()> {
        self.request = match (self.request.as_ref()?, response) {
            (HandoverRequest::List(_), ReplicaResponse::LeafKeys(keys)) => {
                let mut page = RegisterPage::decode(keys.next.as_deref()?)?;
                page.registers.retain(|it| self.leaves.contains(leaf_of(key_hash(&it.key))));
                for register in &mut page.registers {
                    if register.content == Content::Committed {
                        register.content = Content::Inherited;
                    }
                }
                (page.highest > 0).then_some(HandoverRequest::Adopt(page))
            }
            (HandoverRequest::Adopt(page), ReplicaResponse::Stored) => {
                (page.next > 0).then_some(HandoverRequest::List(page.next))
            }
            _ => return None,
        };
        self.is_pending = false;
        Some(())
    }
}
