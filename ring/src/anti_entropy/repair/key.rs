//! Repairs one key, once its copies have arrived.

use coronet_probe::{Bug, Mark, mark, seeded};

use super::{Pull, READ, Repair, build_merge};
use crate::NodeId;
use crate::anti_entropy::session::{SessionEffect, SourceTrust};
use crate::causality::merge::merge_all;
use crate::rpc::{Call, ReplicaError, Reply};

impl Repair {
    /// Returns whether the session can continue.
    pub(super) fn on_key_reply(
        &mut self,
        from: NodeId,
        key: &[u8],
        reply: Reply,
        effects: &mut Vec<SessionEffect>,
    ) -> bool {
        let at = usize::from(from != self.me());
        match reply {
            reply if self.witnesses.contains(from) => self.on_witness_reply(key, reply, effects),
            Reply::Copy(copy) => self.on_copy(at, key, copy, effects),
            Reply::Stored => self.on_merged(key),
            Reply::Refused(ReplicaError::Incomplete) => match self.pull {
                _ if self.trust == SourceTrust::None => return false,
                Some(Pull::TakeOver | Pull::Rebuild) => self.fetch_lost_key(at, key, effects),
                // The rebuild of the other replica waits for this node and will trust its copies.
                Some(Pull::Return { .. }) => {
                    self.forgotten.on_incomplete_source();
                    self.fetch_lost_key(at, key, effects);
                }
                Some(Pull::Transfer | Pull::Garbage(_)) | None => self.fail_key(key),
            },
            // Another rebuild follows when the quarantine of this fallback copy is lifted.
            Reply::Refused(ReplicaError::Corrupt)
                if self.is_fallback && at == 0 && !self.is_return() =>
            {
                self.keys.remove(key);
            }
            _ => self.fail_key(key),
        }
        true
    }

    fn fetch_lost_key(&mut self, at: usize, key: &[u8], effects: &mut Vec<SessionEffect>) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        repair.is_lost[at] = true;
        let to = self.listings[at].node;
        effects.push(SessionEffect::Send { to, key: key.to_vec(), request: Call::Fetch });
    }

    fn on_copy(
        &mut self,
        at: usize,
        key: &[u8],
        copy: Option<Vec<u8>>,
        effects: &mut Vec<SessionEffect>,
    ) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        repair.copies[at] = Some(copy);
        self.repair_key(key, effects);
    }

    fn on_witness_reply(&mut self, key: &[u8], reply: Reply, effects: &mut Vec<SessionEffect>) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        match (reply, &mut repair.copies[1]) {
            (Reply::Copy(copy), Some(theirs)) => {
                let Ok(merged) =
                    self.witnesses.merge_copies(&self.filter, copy.as_deref(), theirs.as_deref())
                else {
                    return self.fail_key(key);
                };
                *theirs = merged;
                repair.is_lost[1] = false;
            }
            (Reply::Refused(ReplicaError::Incomplete), _) => {}
            _ => return self.fail_key(key),
        }
        self.repair_key(key, effects);
    }

    /// Does nothing until both copies have arrived.
    fn repair_key(&mut self, key: &[u8], effects: &mut Vec<SessionEffect>) {
        let is_return = self.is_return();
        let me = self.me();
        let Some(repair) = self.keys.get_mut(key) else { return };
        let [Some(ours), Some(theirs)] = &repair.copies else { return };
        let [is_ours_lost, is_theirs_lost] = repair.is_lost;
        if is_ours_lost
            && is_theirs_lost
            && let Some(to) = self.witnesses.list_nodes(key).nth(repair.asked_witnesses)
        {
            repair.asked_witnesses += 1;
            return effects.push(SessionEffect::Send { to, key: key.to_vec(), request: READ });
        }
        // This replica has all that it has acknowledged of the key, and could gain only ghosts.
        if !is_return && self.trust == SourceTrust::Full && is_theirs_lost && !is_ours_lost {
            self.keys.remove(key);
            return;
        }
        if self.pull == Some(Pull::TakeOver) && !is_theirs_lost && ours != theirs {
            repair.pending_merges = 1;
            let request = Call::TakeOver { copy: theirs.clone() };
            return effects.push(SessionEffect::Send { to: me, key: key.to_vec(), request });
        }
        let trusted = match self.trust {
            SourceTrust::After(stable_point) if is_theirs_lost => {
                self.filter.omit_possible_ghosts(theirs.as_deref(), ours.as_deref(), stable_point)
            }
            _ => None,
        };
        let trusted = trusted.as_ref().unwrap_or(theirs);
        let Ok(merged) = merge_all([ours, trusted].into_iter().flatten().map(Vec::as_slice)) else {
            return self.fail_key(key);
        };
        if let Some(Pull::Return { stable_point, .. }) = self.pull
            && let dots =
                self.forgotten.find_ghosts(key, ours.as_deref(), theirs.as_deref(), stable_point)
            && !dots.is_empty()
        {
            repair.pending_merges += 1;
            let request = Call::DropGhosts { dots };
            effects.push(SessionEffect::Send { to: me, key: key.to_vec(), request });
        }
        for (listing, copy) in self.listings.iter().zip([ours, theirs]) {
            let is_own = listing.node == me;
            let is_skipped = if is_own { seeded(Bug::RepairOneWay) } else { self.pull.is_some() };
            // The local copy of a pull may hold a ghost that a rebuild drops meanwhile.
            let sent = if self.pull.is_some() { trusted } else { &merged };
            if let Some(object) = sent.as_ref().filter(|_| *copy != merged && !is_skipped) {
                repair.pending_merges += 1;
                let request = build_merge(object.clone());
                let key = key.to_vec();
                effects.push(SessionEffect::Send { to: listing.node, key, request });
            }
        }
        if repair.pending_merges == 0 {
            // A write was in flight when the keys were listed.
            self.keys.remove(key);
        }
    }

    fn on_merged(&mut self, key: &[u8]) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        repair.pending_merges = repair.pending_merges.saturating_sub(1);
        if repair.pending_merges == 0 {
            mark(Mark::AntiEntropyRepair);
            self.keys.remove(key);
            self.report.keys_repaired += 1;
        }
    }

    /// A replica has refused the request for a key, or will not respond.
    pub(in crate::anti_entropy) fn fail_key(&mut self, key: &[u8]) {
        self.report.keys_failed += u64::from(self.keys.remove(key).is_some());
    }
}
