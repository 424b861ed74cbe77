//! What a node without a topology waits for, and the command that founds its cluster.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;

use super::Members;
use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::peers::PeerLinks;
use crate::node::{NodeEnv, ReplyAddress};

/// Longer than a node listens for older members, so that a prompt founding logs no wait.
const NOTICE_INTERVAL: Duration = Duration::from_secs(2);

const NOT_FOUNDED: &str = "this node is empty and has found no member, so it waits; if the cluster \
    exists, start its members, or mount this node's volume and restart it; to found a new \
    cluster, run `coronet cluster create` once all initial nodes run";
const EXPECTED_AS_MEMBER: &str = "this node is empty, and members of an existing cluster expect one \
    of theirs at its address; mount its volume and restart it, or restart it with --join; if a \
    new cluster is intended, stop those members and restart this node";

pub struct Founding<E> {
    env: E,
    config: Rc<ClusterConfig>,
    next_notice: Nanos,
    /// The log gets each cause of a wait once.
    last_notice: String,
}

impl<E: NodeEnv> Founding<E> {
    pub(super) fn new(env: E, config: Rc<ClusterConfig>) -> Self {
        let next_notice = env.now().after(NOTICE_INTERVAL);
        Founding { env, config, next_notice, last_notice: String::new() }
    }

    /// Why a node without a topology needs a person.
    pub fn find_wait(&self, links: &PeerLinks) -> Option<&'static str> {
        let wait = if links.has_met_member() { EXPECTED_AS_MEMBER } else { NOT_FOUNDED };
        links.find_bar().or(self.config.awaits_founding.then_some(wait))
    }

    pub(super) fn report_wait(&mut self, members: &Members, links: &PeerLinks) {
        let now = self.env.now();
        let is_waiting = members.topology().is_none() && links.find_bar().is_none();
        if !is_waiting || now < self.next_notice {
            return;
        }
        self.next_notice = now.after(NOTICE_INTERVAL);
        let parts = [self.find_wait(links).map(str::to_owned), self.describe_absent_nodes(members)];
        let text = Vec::from_iter(parts.into_iter().flatten()).join("; ");
        if !text.is_empty() && text != self.last_notice {
            self.env.log(&text);
            self.last_notice = text;
        }
    }

    /// Returns whether the cluster was founded. A refusal leaves nothing behind that could found it
    /// later.
    pub(super) fn on_request(
        &self,
        reply_to: ReplyAddress,
        members: &mut Members,
        links: &PeerLinks,
    ) -> bool {
        let result = self.found_cluster(members, links);
        match &result {
            Ok(()) => reply_to.send_ok(&self.env, |_| {}),
            Err((code, text)) => reply_to.send_error(&self.env, *code, text),
        }
        result.is_ok()
    }

    fn found_cluster(
        &self,
        members: &mut Members,
        links: &PeerLinks,
    ) -> Result<(), (ErrorCode, String)> {
        let refusal = if self.config.is_standalone() {
            Some("this node is standalone: to begin a cluster, set cluster.initial_nodes")
        } else if members.topology().is_some() {
            Some("the cluster exists already, and stays as it is: see `coronet status`")
        } else {
            links.has_met_member().then_some(EXPECTED_AS_MEMBER)
        };
        if let Some(text) = refusal {
            return Err((ErrorCode::InvalidArgument, text.to_owned()));
        }
        let ids = members.iter().map(|member| member.id);
        let alive = BTreeSet::from_iter(ids.filter(|id| members.is_reachable(*id)));
        if links.is_listening()
            || members.gossip_mut().found_cluster(|id| alive.contains(&id)).is_none()
        {
            let cause = self.describe_absent_nodes(members);
            let cause = cause.as_deref().unwrap_or("this node still listens for older members");
            return Err((ErrorCode::NotEnoughReplicas, format!("no cluster was founded: {cause}")));
        }
        self.env.log("founded a new cluster, as `coronet cluster create` has asked");
        Ok(())
    }

    fn describe_absent_nodes(&self, members: &Members) -> Option<String> {
        let alive = members.iter().filter(|member| members.is_reachable(member.id));
        let present = BTreeSet::from_iter(alive.map(|member| member.peer_address.as_str()));
        let absent = self.config.initial_addresses().filter(|address| !present.contains(address));
        let absent = Vec::from_iter(absent).join(", ");
        (!absent.is_empty()).then(|| format!("waiting for the initial nodes {absent}"))
    }
}
