//! A read that takes longer than 99 % of the recent ones asks a second replica, within a budget.

use std::pin::pin;
use std::time::Duration;

use coronet_model::NodeId;

use super::attempt::{AttemptError, Call};
use super::call::{ClientInner, Target};
use super::cluster::ClusterView;
use super::counters::count;
use super::host::{Instant, TimedOut, sleep, timeout_at};
use super::link::Replies;
use super::lock;
use super::node::Node;
use crate::codec::Request;

/// The delay is at least this part of the attempt timeout, and at first the second one.
const MIN_DELAY_DIVISOR: u32 = 200;
const FIRST_DELAY_DIVISOR: u32 = 100;
/// Each read earns one credit, and a hedge costs so many.
const CREDITS_PER_HEDGE: u32 = 20;
const MAX_CREDITS: u32 = 100 * CREDITS_PER_HEDGE;

#[derive(Debug)]
pub(super) struct Hedging {
    /// Estimates the p99: one slower read raises it as much as 99 quicker ones lower it.
    delay: Duration,
    min_delay: Duration,
    credits: u32,
}

impl Hedging {
    pub fn new(attempt_timeout: Duration) -> Self {
        // A delay of zero could not grow.
        let divide = |divisor: u32| (attempt_timeout / divisor).max(Duration::from_millis(1));
        let (delay, min_delay) = (divide(FIRST_DELAY_DIVISOR), divide(MIN_DELAY_DIVISOR));
        Hedging { delay, min_delay, credits: MAX_CREDITS }
    }

    fn record_read(&mut self, time: Duration) {
        self.delay = match time > self.delay {
            true => self.delay + self.delay / 10,
            false => (self.delay - self.delay / 1040).max(self.min_delay),
        };
        self.add_credits(1);
    }

    fn add_credits(&mut self, credits: u32) {
        self.credits = MAX_CREDITS.min(self.credits + credits);
    }

    fn try_pay(&mut self) -> bool {
        let left = self.credits.checked_sub(CREDITS_PER_HEDGE);
        left.map(|left| self.credits = left).is_some()
    }
}

impl Call<'_> {
    /// Two rounds for one key would only delay each other, and an explanation describes one node.
    pub fn can_be_hedged(&self) -> bool {
        matches!(self.request, Request::Get { .. })
            && !self.options.is_linearizable
            && self.options.explain.is_none()
    }
}

impl ClientInner {
    /// Like [`Self::run_attempt`] with an alternative. Only a success of the second node counts.
    pub(super) async fn run_hedged(
        &self,
        call: &mut Call<'_>,
        view: &ClusterView,
        node: &Node,
        tried: &[NodeId],
    ) -> Result<Replies, AttemptError> {
        let hedging = &self.cluster().hedging;
        let (began, delay, copy) = (Instant::now(), lock(hedging).delay, call.clone());
        let mut first = pin!(self.run_attempt(call, view, node, true));
        let result = match timeout_at(began + delay, first.as_mut()).await {
            Ok(result) => result,
            Err(TimedOut) => tokio::select! {
                biased;
                result = first => result,
                Some(replies) = Box::pin(self.ask_second_node(copy, view, node, tried)) => {
                    return Ok(replies);
                }
            },
        };
        if result.is_ok() {
            lock(hedging).record_read(began.elapsed());
        }
        result
    }

    /// Leaving a silent node adds no load, so it costs no credits.
    async fn ask_second_node(
        &self,
        mut call: Call<'_>,
        view: &ClusterView,
        first: &Node,
        tried: &[NodeId],
    ) -> Option<Replies> {
        let (hedging, counters) = (&self.cluster().hedging, &self.cluster().counters);
        let (second, delay) = (view.choose_node(call.target, tried), lock(hedging).delay);
        let Target::Key(key) = call.target else { return None };
        // Any other node would ask the first one.
        if !view.topology.as_ref()?.replicas_of(key).contains(&second.id) {
            return None;
        }
        while !first.is_silent() && !lock(hedging).try_pay() {
            sleep(delay).await;
        }
        count(&counters.hedges);
        let replies = self.run_attempt(&mut call, view, &second, true).await.ok()?;
        count(&counters.hedges_won);
        if !first.has_received_within(call.began.elapsed()) {
            if !first.is_silent() {
                tracing::warn!("node {} is silent: reads use other nodes", first.address);
            }
            first.mark_silent();
            lock(hedging).add_credits(CREDITS_PER_HEDGE);
        }
        Some(replies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

    #[test]
    fn delay_follows_the_p99_down_to_its_minimum() {
        let mut hedging = Hedging::new(ATTEMPT_TIMEOUT);
        // From 0 to 999 ms, in no order.
        (0..5000).for_each(|n| hedging.record_read(Duration::from_millis(n * 617 % 1000)));
        assert!((930..1100).contains(&hedging.delay.as_millis()), "{:?}", hedging.delay);
        (0..5000).for_each(|_| hedging.record_read(Duration::ZERO));
        assert_eq!(hedging.delay, Duration::from_millis(10));
    }

    #[test]
    fn one_read_in_twenty_is_hedged_after_a_first_burst() {
        let mut hedging = Hedging::new(ATTEMPT_TIMEOUT);
        assert_eq!((0..1000).filter(|_| hedging.try_pay()).count(), 100);
        let hedged = (0..1000).filter(|_| {
            hedging.record_read(Duration::ZERO);
            hedging.try_pay()
        });
        assert_eq!(hedged.count(), 50);
    }
}
