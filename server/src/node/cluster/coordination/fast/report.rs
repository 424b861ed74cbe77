//! The report of a collision, which a write holds while the other replicas may still form its quorum.
//!
//! That has the effect of a slow link to the reporting replica. Of two writes that collide on three
//! replicas, only the one that is later at the third then takes a second step.

use coronet_peer::PeerMessage;
use coronet_ring::rpc::Reply;
use coronet_ring::{Hlc, Micros, ObjectRef};

/// An older sibling is no collision. It may have had a small or sloppy quorum, which the other
/// replicas do not overlap, so its report is worth a second step.
const MAX_SIBLING_AGE: Micros = 50_000;
/// In multiples of the written object, so that the limit of a slab also bounds its reports.
const MAX_SIZE_FACTOR: usize = 4;

pub(super) struct HeldReport {
    /// Of the replica in its set.
    pub position: usize,
    pub response: Reply,
    /// When the write stops waiting for the other replicas.
    pub due: Micros,
}

impl HeldReport {
    /// `None` unless the message reports a collision of the write with this object and timestamp.
    pub fn decode(position: usize, message: &[u8], written: &[u8], hlc: Hlc) -> Option<Self> {
        let short = (message.len() <= MAX_SIZE_FACTOR * written.len()).then_some(message)?;
        let Ok(PeerMessage::Response { response, .. }) = PeerMessage::decode(short) else {
            return None;
        };
        let Reply::Report(object) = &response else { return None };
        let oldest = ObjectRef::skim(object).ok()?.siblings().map(|it| it.hlc).min()?;
        let is_recent = hlc.micros().saturating_sub(oldest.micros()) <= MAX_SIBLING_AGE;
        is_recent.then_some(HeldReport { position, response, due: Micros::MAX })
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::causality::update::{Change, apply};
    use coronet_ring::{Actor, Dot};

    use super::*;

    #[test]
    fn only_a_short_report_of_recent_writes_is_held() {
        let change = Change { value: Some(&[7; 100]), ..Change::default() };
        let (mut copy, mut message) = (Vec::new(), Vec::new());
        apply(None, &change, Dot::new(Actor(1), 0), Hlc::from_micros(1000), &mut copy).unwrap();
        let response = Reply::Report(copy.clone());
        PeerMessage::Response { rpc_id: 1, response }.write(&mut message);
        let is_held = |written, micros| {
            HeldReport::decode(1, &message, written, Hlc::from_micros(micros)).is_some()
        };
        assert!(is_held(&copy, 0) && is_held(&copy, 50_000));
        assert!(!is_held(&copy, 60_000) && !is_held(&copy[..30], 0));
    }
}
