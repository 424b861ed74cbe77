//! Which addresses to dial, and when.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::NodeId;

use super::links::{LinkEvent, PeerLinks};
use crate::node::ConnId;

/// Pause between two attempts to dial an address. Doubles with each attempt.
pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(50);
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(3);
/// The node logs an address that it has not reached within 5 s of the first attempt.
const UNREACHED_NOTICE_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DialState {
    Idle,
    Dialing,
    Connected(ConnId),
}

/// An address to which this node maintains a link.
pub(super) struct DialTarget {
    /// The node of the last handshake at this address.
    pub node: Option<NodeId>,
    pub state: DialState,
    pub next_attempt: Nanos,
    pub backoff: Duration,
    first_attempt: Nanos,
    /// A failure was logged since the last successful handshake.
    pub failure_reported: bool,
    /// The log has reported that the node also has another address.
    pub duplicate_reported: bool,
}

impl DialTarget {
    fn is_due(&self, now: Nanos) -> bool {
        self.state == DialState::Idle && now >= self.next_attempt
    }

    fn is_unreached(&self, now: Nanos) -> bool {
        self.node.is_none() && now.since(self.first_attempt) >= UNREACHED_NOTICE_AFTER
    }
}

/// An address to dial now.
pub(super) struct Dial {
    pub id: u64,
    pub address: String,
}

impl PeerLinks {
    /// Dials exactly these addresses from now on. Other links stay until they end, so that a node
    /// that has left learns of it.
    pub(super) fn set_targets(&mut self, addresses: &BTreeSet<&str>, now: Nanos) {
        self.targets.retain(|address, target| {
            target.state != DialState::Idle || addresses.contains(address.as_str())
        });
        addresses.iter().for_each(|address| self.add_target(address, now));
    }

    /// Maintains a link to this address from now on.
    pub(super) fn add_target(&mut self, address: &str, now: Nanos) {
        if !self.targets.contains_key(address) {
            let target = DialTarget {
                node: None,
                state: DialState::Idle,
                next_attempt: now,
                backoff: MIN_BACKOFF,
                first_attempt: now,
                failure_reported: false,
                duplicate_reported: false,
            };
            self.targets.insert(address.to_owned(), target);
        }
    }

    /// Dials the address at the next tick, whatever its backoff.
    pub(super) fn dial_now(&mut self, address: &str, now: Nanos) {
        if let Some(target) = self.targets.get_mut(address) {
            target.next_attempt = now;
            target.backoff = MIN_BACKOFF;
        }
    }

    pub(super) fn dial_due_targets(&mut self, now: Nanos, jitter: u64) -> Vec<Dial> {
        let mut dials = Vec::new();
        for (at, (address, target)) in self.targets.iter_mut().enumerate() {
            if !target.is_due(now) {
                continue;
            }
            if target.is_unreached(now) && !target.failure_reported {
                target.failure_reported = true;
                let text = format!(
                    "peer {address} has been unreachable for {UNREACHED_NOTICE_AFTER:?}; still \
                     retrying; check that it runs and can be reached"
                );
                self.events.push_back(LinkEvent::OperatorNotice(text));
            }
            target.state = DialState::Dialing;
            self.last_dial_id += 1;
            self.dials.insert(self.last_dial_id, address.clone());
            dials.push(Dial { id: self.last_dial_id, address: address.clone() });
            let max_extra_ms = target.backoff.as_millis() as u64 / 2 + 1;
            let extra_ms = (jitter >> (at % 32)) % max_extra_ms;
            target.next_attempt = now.after(target.backoff + Duration::from_millis(extra_ms));
            target.backoff = (target.backoff * 2).min(MAX_BACKOFF);
        }
        dials
    }

    pub(super) fn on_dial_failed(&mut self, dial_id: u64) {
        let address = self.dials.remove(&dial_id);
        if let Some(target) = address.and_then(|address| self.targets.get_mut(&address)) {
            target.state = DialState::Idle;
        }
    }
}
