//! What a change of N means for the quorums of a keyspace.

use std::fmt;

use coronet_ring::keyspace::KeyspaceDefinition;
use serde::Serialize;

use super::plan::ChangePlan;
use super::view::ClusterView;

#[derive(Debug, Serialize)]
pub(super) struct Resize {
    keyspace: String,
    before: Quorums,
    after: Quorums,
}

#[derive(Debug, Serialize)]
struct Quorums {
    n: u8,
    r: u8,
    w: u8,
}

impl Quorums {
    fn new(keyspace: &KeyspaceDefinition, n: u8) -> Quorums {
        let resized = keyspace.resized_to(n);
        Quorums { n, r: resized.r, w: resized.w }
    }

    fn has_overlap(&self) -> bool {
        self.r + self.w > self.n
    }
}

pub(super) fn list_resizes(view: &ClusterView, plan: &ChangePlan) -> Vec<Resize> {
    let describe = |keyspace: &KeyspaceDefinition| {
        Some(Resize {
            keyspace: keyspace.name.clone(),
            before: Quorums::new(keyspace, *view.replicas.get(&keyspace.id())?),
            after: Quorums::new(keyspace, *plan.counts.get(&keyspace.id())?),
        })
    };
    view.definitions.iter().filter_map(describe).collect()
}

impl Resize {
    pub fn find_warning(&self) -> Option<String> {
        let Resize { keyspace, before, after } = self;
        if after.n < before.n {
            return Some(format!(
                "requests to {keyspace} with R or W above {} will be refused: use quorum or all",
                after.n
            ));
        }
        (before.has_overlap() && !after.has_overlap()).then(|| {
            format!("reads of {keyspace} may miss acknowledged writes: first set R and W to quorum")
        })
    }
}

impl fmt::Display for Resize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keyspace {}: {} becomes {}", self.keyspace, self.before, self.after)
    }
}

impl fmt::Display for Quorums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "N = {}, R = {}, W = {}", self.n, self.r, self.w)
    }
}
