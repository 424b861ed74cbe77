//! Connects the [cluster time](coronet_ring::time) to links, data cores and the log.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::report::{ClockOffset, ClockStatus};
use coronet_peer::PeerMessage;
use coronet_ring::time::{ClockMessage, ClusterClock, MAX_OFFSET_MICROS, TimeBase};
use coronet_ring::{CoreId, NodeId};

use crate::node::cluster::peers::PeerLinks;
use crate::node::message::ClusterTime;
use crate::node::{CoreMessage, NodeEnv, to_micros};

/// One node is asked per interval. That is enough for drift; a node announces its steps itself.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

pub struct ClockDriver<E: NodeEnv> {
    env: E,
    me: NodeId,
    data_cores: u16,
    clock: ClusterClock,
    /// What the data cores were told last.
    published: Option<ClusterTime>,
    linked_at: Nanos,
    next_query: Nanos,
    last_queried: NodeId,
    /// The log says that this node's clock is wrong.
    has_warned: bool,
}

impl<E: NodeEnv> ClockDriver<E> {
    pub(super) fn new(env: E, me: NodeId, data_cores: u16) -> Self {
        ClockDriver {
            clock: ClusterClock::new(TimeBase::new(env.wall_micros(), to_micros(env.now()))),
            env,
            me,
            data_cores,
            published: None,
            linked_at: Nanos(0),
            next_query: Nanos(0),
            last_queried: me,
            has_warned: false,
        }
    }

    /// The cluster time in microseconds since the Unix epoch.
    pub fn now_micros(&self) -> u64 {
        self.clock.time().read(to_micros(self.env.now()))
    }

    /// A node gets no requests until the clocks are compared, so that a node that starts with a
    /// wrong clock knows the time before it issues or reads anything for others.
    pub(super) fn is_awaiting(&self, node: NodeId, links: &PeerLinks) -> bool {
        self.clock.peer_offset(node).is_none() && links.outbound_version(node).is_some()
    }

    pub fn on_connected(&self, node: NodeId, links: &mut PeerLinks) {
        send_message(node, self.build_query(true), links);
    }

    pub fn on_links_changed(&mut self, links: &PeerLinks) {
        self.clock.retain_peers(|node| links.is_connected(node));
    }

    /// Returns whether [`ClockDriver::choose_time`] is due.
    pub fn on_message(
        &mut self,
        from: NodeId,
        message: ClockMessage,
        links: &mut PeerLinks,
    ) -> bool {
        let now = to_micros(self.env.now());
        if let ClockMessage::Query { sent_at, is_mutual } = message {
            // The query goes first, so its response precedes the requests of the other node.
            if is_mutual {
                send_message(from, self.build_query(false), links);
            }
            let response = self.clock.build_response(sent_at, now);
            send_message(from, ClockMessage::Response(response), links);
        }
        let ClockMessage::Response(response) = message else { return false };
        if self.clock.peer_offset(from).is_none() {
            self.linked_at = self.env.now();
        }
        self.clock.on_response(from, response, now);
        true
    }

    /// Returns whether [`ClockDriver::choose_time`] is due.
    pub fn tick(&mut self, links: &mut PeerLinks) -> bool {
        let offset = self.clock.own_offset();
        let before = self.env.now();
        let wall_micros = self.env.wall_micros();
        let now = self.env.now();
        self.clock.record_own_clock(wall_micros, to_micros(before)..=to_micros(now));
        if now < self.next_query {
            return self.clock.own_offset() != offset;
        }
        self.next_query = now.after(QUERY_INTERVAL);
        let nodes: Vec<_> = links.connected_nodes().collect();
        let next = nodes.iter().find(|node| **node > self.last_queried).or(nodes.first());
        self.last_queried = next.copied().unwrap_or(self.me);
        for node in nodes {
            let is_awaited = self.is_awaiting(node, links);
            if is_awaited || node == self.last_queried {
                send_message(node, self.build_query(is_awaited), links);
            }
        }
        true
    }

    /// `nodes` counts all nodes of the cluster. Returns the microseconds of a step of the time.
    pub fn choose_time(&mut self, nodes: usize, links: &mut PeerLinks) -> Option<i64> {
        let before = self.clock.time();
        self.clock.choose_time(nodes, to_micros(self.env.now()));
        let time = ClusterTime {
            base: self.clock.time(),
            is_confirmed: self.clock.is_confirmed(),
            linked_at: self.linked_at,
        };
        if self.published.replace(time) != Some(time) {
            for core in (0..self.data_cores).map(CoreId) {
                self.env.send(core, CoreMessage::Time(time));
            }
        }
        if self.clock.take_change() {
            let nodes: Vec<_> = links.connected_nodes().collect();
            nodes.into_iter().for_each(|node| send_message(node, self.build_query(true), links));
        }
        let step = (!time.base.is_near(before)).then(|| time.base.offset_from(before));
        if let Some(micros) = step {
            let seconds = micros as f64 / 1e6;
            self.env.log(&format!(
                "this node moves its cluster time by {seconds:+.1} s to follow the clocks of the \
                 cluster; values expire by the new time"
            ));
        }
        self.log_own_offset();
        step
    }

    fn build_query(&self, is_mutual: bool) -> ClockMessage {
        ClockMessage::Query { sent_at: to_micros(self.env.now()), is_mutual }
    }

    fn log_own_offset(&mut self) {
        let micros = self.clock.own_offset();
        if !self.has_warned && micros.unsigned_abs() > MAX_OFFSET_MICROS {
            self.has_warned = true;
            self.env.log(&format!(
                "the clock of this machine is {}; the node uses the cluster time; check NTP",
                ClockOffset::new(self.me, micros).describe()
            ));
        } else if self.has_warned && micros.unsigned_abs() <= MAX_OFFSET_MICROS / 2 {
            self.has_warned = false;
            self.env.log("the clock of this machine agrees with the cluster time again");
        }
    }

    pub fn build_status(&self, members: impl Iterator<Item = NodeId>) -> ClockStatus {
        let own = ClockOffset::new(self.me, self.clock.own_offset());
        let describe = |node| Some(ClockOffset::new(node, self.clock.peer_offset(node)?));
        let nodes = std::iter::once(own).chain(members.filter_map(describe));
        ClockStatus::new(self.clock.is_confirmed(), nodes.collect())
    }
}

fn send_message(to: NodeId, message: ClockMessage, links: &mut PeerLinks) {
    links.send(to, &PeerMessage::Clock(message));
}
