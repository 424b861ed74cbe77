//! CREATE commands that wait for the voters, which choose one definition for a new name.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::topology::ClusterVersion;

use crate::node::NodeEnv;
use crate::node::cluster::membership::Membership;
use crate::node::message::{KeyspaceCommand, ReplyAddress};

const VOTE_TIMEOUT: Duration = Duration::from_secs(7);
const PROPOSAL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_WAITING: usize = 4096;

pub(super) struct Creation {
    pub reply_to: ReplyAddress,
    pub request: KeyspaceCommand,
    pub definition: KeyspaceDefinition,
}

#[derive(Default)]
pub(super) struct Creations {
    waiting: Vec<Creation>,
    next_proposal: Nanos,
}

impl Creations {
    pub(super) fn add(&mut self, env: &impl NodeEnv, creation: Creation) {
        if self.waiting.len() >= MAX_WAITING {
            let text = format!("{MAX_WAITING} creations of keyspaces are pending: retry later");
            return creation.reply_to.send_error(env, ErrorCode::Busy, &text);
        }
        self.waiting.push(creation);
        self.next_proposal = env.now();
    }

    /// Returns the commands that need no vote any more; the caller executes them again.
    pub(super) fn tick<E: NodeEnv>(
        &mut self,
        env: &E,
        membership: &mut Membership<E>,
    ) -> Vec<Creation> {
        let now = env.now();
        let definitions = membership.members().gossip().definitions();
        let is_ready = |it: &mut Creation| {
            let known = definitions.get(&it.definition.id());
            known.is_some_and(|known| known.generation() >= it.definition.generation())
        };
        let ready = self.waiting.extract_if(.., is_ready).collect();
        for late in self.waiting.extract_if(.., |it| now >= it.reply_to.arrived.after(VOTE_TIMEOUT))
        {
            let text = "the voters have not confirmed the keyspace in 7 s, and may still create \
                        it: see `coronet cluster status`, and repeat the command";
            late.reply_to.send_error(env, ErrorCode::InDoubt, text);
        }
        // Until its first raise, the log ignores creations.
        let topology = membership.members().topology();
        if now >= self.next_proposal
            && topology.is_some_and(|it| it.cluster_version() > ClusterVersion::FIRST)
        {
            self.next_proposal = now.after(PROPOSAL_INTERVAL);
            let mut proposed = BTreeSet::new();
            for first in self.waiting.iter().filter(|it| proposed.insert(it.definition.id())) {
                membership.propose_creation(&first.definition);
            }
        }
        ready
    }
}
