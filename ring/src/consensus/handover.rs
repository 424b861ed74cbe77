//! Copies the promises and registers of a partition, ahead of the keys of a transfer or rebuild.

use crate::leaves::{LeafSet, leaf_of};
use crate::rpc::register::Content;
use crate::rpc::step::{HandoverRequest, RegisterPage};
use crate::rpc::{Call, Reply};
use crate::{NodeId, key_hash};

enum Phase {
    Due(HandoverRequest),
    Listing,
    /// `next`: the first leaf of the next page; 0 after the last one.
    Adopting {
        next: u8,
    },
    Done,
}

pub(crate) struct Handover {
    me: NodeId,
    source: NodeId,
    leaves: LeafSet,
    phase: Phase,
}

impl Handover {
    pub(crate) fn new(me: NodeId, source: NodeId, leaves: LeafSet) -> Self {
        Handover { me, source, leaves, phase: Phase::Due(HandoverRequest::List(0)) }
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    pub(crate) fn next_call(&mut self) -> Option<(NodeId, Call)> {
        let Phase::Due(request) = &mut self.phase else { return None };
        let (to, phase) = match request {
            HandoverRequest::List(_) => (self.source, Phase::Listing),
            HandoverRequest::Adopt(page) => (self.me, Phase::Adopting { next: page.next }),
        };
        let request = std::mem::replace(request, HandoverRequest::List(0));
        self.phase = phase;
        Some((to, Call::Handover(request)))
    }

    /// Returns whether the call has succeeded.
    pub(crate) fn on_reply(&mut self, reply: Reply) -> bool {
        self.phase = match (&self.phase, reply) {
            (Phase::Listing, Reply::Registers(RegisterPage { highest: 0, .. }))
            | (Phase::Adopting { next: 0 }, Reply::Stored) => Phase::Done,
            (Phase::Listing, Reply::Registers(mut page)) => {
                page.registers.retain(|it| self.leaves.contains(leaf_of(key_hash(&it.key))));
                for register in &mut page.registers {
                    if register.content == Content::Committed {
                        register.content = Content::Inherited;
                    }
                }
                Phase::Due(HandoverRequest::Adopt(page))
            }
            (Phase::Adopting { next }, Reply::Stored) => Phase::Due(HandoverRequest::List(*next)),
            _ => return false,
        };
        true
    }
}
