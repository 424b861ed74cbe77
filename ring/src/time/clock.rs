//! One node's estimates of all clocks, and its choice of the time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use coronet_probe::{Bug, seeded};

use super::message::ClockResponse;
use crate::Micros;
use crate::ids::NodeId;

/// Clocks within this distance agree; a larger change is a step.
const MAX_AGREEING_MICROS: u64 = 1_000_000;
/// A shorter step is ignored, because values that it expires would be deleted for good.
const MIN_STEP_DURATION: Micros = 60_000_000;

/// A clock, given by what it showed when this node's monotonic clock was zero. Only steps and drift
/// change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeBase(i64);

impl TimeBase {
    pub fn new(wall_micros: u64, now: Micros) -> Self {
        TimeBase(i64::try_from(wall_micros).unwrap_or(i64::MAX).saturating_sub_unsigned(now))
    }

    /// Microseconds since the Unix epoch.
    pub fn read(self, now: Micros) -> u64 {
        now.saturating_add_signed(self.0)
    }

    /// Microseconds by which this clock is ahead.
    pub fn offset_from(self, other: TimeBase) -> i64 {
        self.0.saturating_sub(other.0)
    }

    pub fn is_near(self, other: TimeBase) -> bool {
        self.0.abs_diff(other.0) <= MAX_AGREEING_MICROS
    }

    /// Changes as little as possible to have shown `wall_micros` at some moment of the interval.
    /// After a step it starts from `time`: the old value would put all delay into the estimate.
    fn fit_reading(&mut self, wall_micros: u64, during: &RangeInclusive<Micros>, time: TimeBase) {
        let lowest = TimeBase::new(wall_micros, *during.end());
        let highest = TimeBase::new(wall_micros, *during.start());
        let fit = |base: TimeBase| base.max(lowest).min(highest);
        *self = fit(if fit(*self).is_near(*self) { *self } else { time });
    }
}

#[derive(Debug, Clone, Copy)]
struct Estimate {
    /// The wall clock of the machine.
    clock: TimeBase,
    /// The cluster time of the node.
    time: TimeBase,
    is_confirmed: bool,
}

impl Estimate {
    /// The times of the highest rank decide while the clocks do not.
    fn rank(&self) -> (bool, bool) {
        (self.is_confirmed, self.clock.is_near(self.time))
    }
}

/// A step of the median that this node has not followed yet.
#[derive(Debug, Clone, Copy)]
struct PendingStep {
    to: TimeBase,
    since: Micros,
}

#[derive(Debug)]
pub struct ClusterClock {
    own: Estimate,
    /// `own` as of the last [`ClusterClock::take_change`] that returned true.
    announced: Estimate,
    peers: BTreeMap<NodeId, Estimate>,
    step: Option<PendingStep>,
}

impl ClusterClock {
    pub fn new(clock: TimeBase) -> Self {
        let own = Estimate { clock, time: clock, is_confirmed: false };
        ClusterClock { own, announced: own, peers: BTreeMap::new(), step: None }
    }

    pub fn time(&self) -> TimeBase {
        if seeded(Bug::OwnClockTrusted) { self.own.clock } else { self.own.time }
    }

    /// Whether the time goes back to the clocks of a majority.
    pub fn is_confirmed(&self) -> bool {
        self.own.is_confirmed
    }

    /// Microseconds by which this node's wall clock is ahead of the cluster time.
    pub fn own_offset(&self) -> i64 {
        self.own.clock.offset_from(self.own.time)
    }

    /// [`ClusterClock::own_offset`] of another node; `None` until it has responded.
    pub fn peer_offset(&self, node: NodeId) -> Option<i64> {
        Some(self.peers.get(&node)?.clock.offset_from(self.own.time))
    }

    /// `during`: readings of the monotonic clock before and after that of the wall clock.
    pub fn record_own_clock(&mut self, wall_micros: u64, during: RangeInclusive<Micros>) {
        self.own.clock.fit_reading(wall_micros, &during, self.own.time);
    }

    pub fn build_response(&self, sent_at: Micros, now: Micros) -> ClockResponse {
        let Estimate { clock, time, is_confirmed } = self.own;
        ClockResponse { sent_at, clock: clock.read(now), time: time.read(now), is_confirmed }
    }

    pub fn on_response(&mut self, from: NodeId, response: ClockResponse, now: Micros) {
        let during = response.sent_at..=now;
        // The query came from an earlier process of this node.
        if during.is_empty() {
            return;
        }
        let peer = self.peers.entry(from).or_insert(Estimate { clock: self.own.time, ..self.own });
        peer.clock.fit_reading(response.clock, &during, self.own.time);
        peer.time.fit_reading(response.time, &during, self.own.time);
        peer.is_confirmed = response.is_confirmed;
    }

    pub fn retain_peers(&mut self, is_linked: impl Fn(NodeId) -> bool) {
        self.peers.retain(|node, _| is_linked(*node));
    }

    /// Whether the other nodes need a new estimate of this one.
    pub fn take_change(&mut self) -> bool {
        let has_changed = !self.own.clock.is_near(self.announced.clock)
            || !self.own.time.is_near(self.announced.time)
            || self.own.is_confirmed != self.announced.is_confirmed;
        if has_changed {
            self.announced = self.own;
        }
        has_changed
    }

    /// `nodes` counts all nodes of the cluster, reachable or not.
    pub fn choose_time(&mut self, nodes: usize, now: Micros) {
        let mut clocks: Vec<_> = self.estimates().map(|node| node.clock).collect();
        clocks.sort_unstable();
        let median = clocks[(clocks.len() - 1) / 2];
        let agreeing = clocks.iter().filter(|clock| clock.is_near(median)).count();
        let has_majority = agreeing > nodes.max(clocks.len()) / 2;
        let has_confirmed_time = self.estimates().any(|node| node.is_confirmed);
        let is_accepted = match (has_majority, has_confirmed_time) {
            (true, false) => true,
            (true, true) | (false, false) => self.accept_median(median, now),
            (false, true) => {
                self.step = None;
                false
            }
        };
        if is_accepted {
            self.own.time = median;
            self.own.is_confirmed = has_majority;
            self.step = None;
        } else {
            self.follow_other_times();
        }
    }

    fn estimates(&self) -> impl Iterator<Item = &Estimate> {
        self.peers.values().chain([&self.own])
    }

    /// Returns whether a node already uses the median or it has lasted, and times it otherwise.
    fn accept_median(&mut self, median: TimeBase, now: Micros) -> bool {
        let needs_confirmed = self.estimates().any(|node| node.is_confirmed);
        let is_in_use = self
            .estimates()
            .any(|node| node.is_confirmed == needs_confirmed && node.time.is_near(median));
        let since = self.step.filter(|step| step.to.is_near(median)).map_or(now, |step| step.since);
        self.step = Some(PendingStep { to: median, since });
        is_in_use
            || now.saturating_sub(since) >= MIN_STEP_DURATION
            || seeded(Bug::ClockSpikeTrusted)
    }

    fn follow_other_times(&mut self) {
        let rank @ (is_confirmed, _) =
            self.estimates().map(Estimate::rank).max().unwrap_or_default();
        let best = self.estimates().filter(|node| node.rank() == rank);
        let mut times: Vec<_> = best.map(|node| node.time).collect();
        times.sort_unstable();
        // Of two confirmed times the later one is right: a suspended machine loses time.
        let median = times[(times.len() - usize::from(!is_confirmed)) / 2];
        // Nodes that follow each other exactly would add up their errors.
        if self.own.rank() < rank || !median.is_near(self.own.time) {
            self.own.time = median;
        }
        self.own.is_confirmed = is_confirmed;
    }
}
