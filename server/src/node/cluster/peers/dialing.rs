//! Which addresses to dial, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::NodeId;

use crate::node::ConnId;

/// Pause between two attempts to dial an address. Doubles with each attempt.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// With jitter 0.9 s, so that a node on an empty directory is dialed while it listens for members.
const MAX_BACKOFF: Duration = Duration::from_millis(600);
const DUPLICATE_BACKOFF: Duration = Duration::from_secs(3);
/// The node logs an address that it has not reached within 5 s of the first attempt.
const UNREACHED_NOTICE_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum DialState {
    Idle,
    Dialing,
    Connected(ConnId),
}

/// An address to which this node maintains a link.
struct DialTarget {
    /// The node of the last handshake at this address.
    node: Option<NodeId>,
    state: DialState,
    next_attempt: Nanos,
    backoff: Duration,
    first_attempt: Nanos,
    /// A failure was logged since the last successful handshake.
    failure_reported: bool,
    /// The log has reported that the node also has another address.
    duplicate_reported: bool,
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
pub struct Dial {
    pub id: u64,
    pub address: String,
}

#[derive(Default)]
pub struct Dialer {
    targets: BTreeMap<String, DialTarget>,
    /// Addresses that are being dialed, by id.
    dials: BTreeMap<u64, String>,
    last_dial_id: u64,
}

impl Dialer {
    pub(super) fn start_ids_after(&mut self, dial_id: u64) {
        self.last_dial_id = dial_id;
    }

    /// Dials exactly these addresses from now on. Other links stay until they end, so that a node
    /// that has left learns of it.
    pub fn set_targets(&mut self, addresses: &BTreeSet<&str>, now: Nanos) {
        self.targets.retain(|address, target| {
            target.state != DialState::Idle || addresses.contains(address.as_str())
        });
        addresses.iter().for_each(|address| self.add_target(address, now));
    }

    /// Maintains a link to this address from now on.
    pub fn add_target(&mut self, address: &str, now: Nanos) {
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
    pub fn dial_now(&mut self, address: &str, now: Nanos) {
        if let Some(target) = self.targets.get_mut(address) {
            target.next_attempt = now;
            target.backoff = MIN_BACKOFF;
        }
    }

    pub(super) fn dial_due_targets(
        &mut self,
        now: Nanos,
        jitter: u64,
        mut notify: impl FnMut(String),
    ) -> Vec<Dial> {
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
                notify(text);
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

    pub fn on_dial_failed(&mut self, dial_id: u64) {
        let address = self.dials.remove(&dial_id);
        if let Some(target) = address.and_then(|address| self.targets.get_mut(&address)) {
            target.state = DialState::Idle;
        }
    }

    /// Returns the address that was dialed.
    pub(super) fn on_dialed(&mut self, dial_id: u64, conn: ConnId) -> Option<String> {
        let address = self.dials.remove(&dial_id)?;
        if let Some(target) = self.targets.get_mut(&address) {
            target.state = DialState::Connected(conn);
        }
        Some(address)
    }

    pub(super) fn on_handshake(&mut self, address: &str, node: NodeId) {
        if let Some(target) = self.targets.get_mut(address) {
            target.node = Some(node);
            target.backoff = MIN_BACKOFF;
            target.failure_reported = false;
        }
    }

    /// Returns whether it is the first failure since the last successful handshake.
    pub(super) fn record_failure(&mut self, address: &str) -> bool {
        let Some(target) = self.targets.get_mut(address) else { return false };
        !std::mem::replace(&mut target.failure_reported, true)
    }

    /// Pauses an address whose node also responds at another one. Returns true the first time.
    pub(super) fn record_duplicate(&mut self, address: &str, now: Nanos) -> bool {
        let Some(target) = self.targets.get_mut(address) else { return false };
        target.next_attempt = now.after(DUPLICATE_BACKOFF);
        !std::mem::replace(&mut target.duplicate_reported, true)
    }

    /// Allows the address to be dialed again, unless it has a newer connection than `conn`.
    pub(super) fn release_target(&mut self, address: &str, conn: ConnId) {
        if let Some(target) = self.targets.get_mut(address)
            && target.state == DialState::Connected(conn)
        {
            target.state = DialState::Idle;
        }
    }
}
