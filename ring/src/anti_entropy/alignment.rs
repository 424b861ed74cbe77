//! Ends a session by giving one replica the residue of the other.
//!
//! What expires or is collected stays in the full sums, as their *residue*. A replica that has
//! never had such a write lacks that part, and would differ forever.

use coronet_probe::{Bug, seeded};

use crate::leaves::{LeafSet, LeafSums, subtract_sums};
use crate::rpc::Reply;
use crate::rpc::sums::{SumsRequest, SumsSnapshot};

/// How a session knows that a difference is one of residues.
pub(super) enum Evidence {
    /// All keys that explain these differences were equal. Holds where a difference is unchanged.
    EqualKeys(Box<LeafSums>),
    /// Each replica has counted its residue while it listed these leaves.
    Listing(LeafSet),
}

/// Replica 0 is the local one.
#[derive(Default)]
pub(super) struct Alignment {
    /// The last one is in progress.
    steps: Vec<Evidence>,
    snapshots: Vec<SumsSnapshot>,
    is_pending: bool,
}

impl Alignment {
    pub(super) fn push(&mut self, evidence: Evidence) {
        if !evidence.leaves().is_empty() && !seeded(Bug::ResidueNotAligned) {
            self.steps.push(evidence);
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.steps.is_empty()
    }

    /// A key that could not be compared may be behind any of the differences.
    pub(super) fn distrust_keys(&mut self) {
        self.steps.retain(|step| matches!(step, Evidence::Listing(_)));
    }

    /// The request and its replica. `follower`: the replica whose sums change.
    pub(super) fn next_request(&mut self, follower: usize) -> Option<(usize, SumsRequest)> {
        let evidence = self.steps.last().filter(|_| !self.is_pending)?;
        let leaves = evidence.leaves();
        let request = match (&self.snapshots[..], evidence) {
            ([ours, theirs], _) => {
                let mut deltas = subtract_sums(&ours.sums, &theirs.sums);
                if let Evidence::EqualKeys(before) = evidence {
                    LeafSet::find_unchanged(before, &deltas).retain(&mut deltas);
                }
                if LeafSet::find_differing(&deltas).is_empty() {
                    self.finish_step();
                    return self.next_request(follower);
                }
                if follower == 0 {
                    *deltas = deltas.map(u64::wrapping_neg);
                }
                (follower, SumsRequest::Align { stamp: self.snapshots[follower].stamp, deltas })
            }
            (taken, Evidence::Listing(_)) => (taken.len(), SumsRequest::Residue { leaves }),
            (taken, Evidence::EqualKeys(_)) => {
                (taken.len(), SumsRequest::Snapshot { leaves, is_transfer: false })
            }
        };
        self.is_pending = true;
        Some(request)
    }

    /// After a refusal a later session finds the difference again.
    pub(super) fn on_reply(&mut self, reply: Reply) {
        self.is_pending = false;
        match reply {
            Reply::Snapshot(snapshot) if self.snapshots.len() < 2 => self.snapshots.push(snapshot),
            _ => self.finish_step(),
        }
    }

    fn finish_step(&mut self) {
        self.steps.pop();
        self.snapshots.clear();
    }
}

impl Evidence {
    fn leaves(&self) -> LeafSet {
        match self {
            Evidence::EqualKeys(differences) => LeafSet::find_differing(differences),
            Evidence::Listing(leaves) => *leaves,
        }
    }
}
