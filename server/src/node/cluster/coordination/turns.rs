//! What the proposers of a control core share: ballots, and one turn per leaf.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use coronet_ring::consensus::{Ballots, Succession};
use coronet_ring::{Actor, KeyspaceId, Micros, Subpartition};

use crate::node::NodeEnv;
use crate::node::differences::find_difference;
use crate::node::map::{Map, new_map};
use crate::node::scripts::Interpreter;

/// Further rounds would only wait for the replicas, where their timers would start them again.
const MAX_RUNNING: usize = 256;
/// After this time without any progress, as many further rounds start.
const STUCK_TIME: Micros = 250_000;
/// A random turn goes to one of so many oldest requests.
const LOTTERY_SIZE: usize = 32;
/// Longest wait for the clients that have lost a compare-and-swap.
const GATHERING_TIME: Micros = 2_000;
/// So many oldest requests of a leaf are offered a ride.
const MAX_CANDIDATES: usize = 1024;

pub(super) type Leaf = (KeyspaceId, Subpartition);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// The request waits until fewer others run.
    GrantedTo(u64),
    HeldBy(u64),
    /// Passes on once so many requests wait, or at that time.
    Gathering {
        count: usize,
        until: Micros,
        lot: u64,
    },
}

struct Queue {
    turn: Turn,
    waiting: VecDeque<u64>,
}

pub(super) struct Turns {
    ballots: Option<Ballots>,
    queues: Map<Leaf, Queue>,
    gatherings: BTreeSet<(Micros, Leaf)>,
    /// Requests that have got their turn and have not been told yet. Some may have left since.
    granted: VecDeque<(Leaf, u64)>,
    /// The turns that are held.
    running: usize,
    /// So many of them do not count toward [`MAX_RUNNING`].
    stuck: usize,
    /// Since when the limit has been reached without any progress.
    full_since: Option<Micros>,
}

impl Default for Turns {
    fn default() -> Self {
        Turns {
            ballots: None,
            queues: new_map(),
            gatherings: BTreeSet::new(),
            granted: VecDeque::new(),
            running: 0,
            stuck: 0,
            full_since: None,
        }
    }
}

impl Turns {
    pub(super) fn ballots(&mut self, env: &impl NodeEnv) -> &mut Ballots {
        self.ballots.get_or_insert_with(|| {
            Ballots::new(Actor(env.random()))
                .with_runner(Rc::new(Interpreter::new(env)))
                .with_differences(find_difference)
        })
    }

    pub(super) fn join(&mut self, leaf: Leaf, id: u64) {
        let Some(queue) = self.queues.get_mut(&leaf) else {
            self.queues.insert(leaf, Queue { turn: Turn::GrantedTo(id), waiting: VecDeque::new() });
            return self.granted.push_back((leaf, id));
        };
        queue.waiting.push_back(id);
        if matches!(queue.turn, Turn::Gathering { count, .. } if queue.waiting.len() >= count) {
            self.end_gathering(leaf);
        }
    }

    /// Removes the waiting requests that `take` accepts. It gets the oldest first.
    pub(super) fn take_riders(&mut self, leaf: Leaf, mut take: impl FnMut(u64) -> bool) {
        let Some(queue) = self.queues.get_mut(&leaf) else { return };
        let candidates = queue.waiting.drain(..queue.waiting.len().min(MAX_CANDIDATES));
        let left: Vec<_> = candidates.filter(|id| !take(*id)).collect();
        left.into_iter().rev().for_each(|id| queue.waiting.push_front(id));
    }

    /// Queues riders again, behind the older requests that have not ridden.
    pub(super) fn return_riders(&mut self, leaf: Leaf, ids: &[u64]) {
        let Some(Queue { waiting, .. }) = self.queues.get_mut(&leaf) else { return };
        for id in ids.iter().rev() {
            waiting.insert(waiting.iter().take_while(|other| *other < id).count(), *id);
        }
    }

    /// Passes the turn on if the request has it.
    pub(super) fn leave(
        &mut self,
        leaf: Leaf,
        id: u64,
        next: Succession,
        (now, lot): (Micros, u64),
    ) {
        let Some(queue) = self.queues.get_mut(&leaf) else { return };
        if queue.turn == Turn::HeldBy(id) {
            self.running -= 1;
        } else if queue.turn != Turn::GrantedTo(id) {
            // Requests time out about in the order of their arrival.
            if let Some(at) = queue.waiting.iter().position(|waiting| *waiting == id) {
                queue.waiting.remove(at);
            }
            return;
        }
        match next {
            Succession::Oldest => self.pass_turn(leaf, 0),
            Succession::Random => self.pass_turn(leaf, lot),
            Succession::RandomAfter(count) => {
                let until = now + GATHERING_TIME;
                queue.turn = Turn::Gathering { count: queue.waiting.len() + count, until, lot };
                self.gatherings.insert((until, leaf));
            }
        }
    }

    fn pass_turn(&mut self, leaf: Leaf, lot: u64) {
        let Some(queue) = self.queues.get_mut(&leaf) else { return };
        let at = lot as usize % queue.waiting.len().clamp(1, LOTTERY_SIZE);
        if let Some(next) = queue.waiting.remove(at) {
            queue.turn = Turn::GrantedTo(next);
            self.granted.push_back((leaf, next));
        } else {
            self.queues.remove(&leaf);
        }
    }

    fn end_gathering(&mut self, leaf: Leaf) {
        if let Some(Turn::Gathering { until, lot, .. }) = self.queues.get(&leaf).map(|it| it.turn) {
            self.gatherings.remove(&(until, leaf));
            self.pass_turn(leaf, lot);
        }
    }

    pub(super) fn next_tick(&self) -> Option<Micros> {
        self.gatherings.first().map(|(until, _)| *until)
    }

    pub(super) fn tick(&mut self, now: Micros) {
        while let Some(&(_, leaf)) = self.gatherings.first().filter(|(until, _)| *until <= now) {
            self.end_gathering(leaf);
        }
    }

    /// Whether a request has been granted its turn, and has not started.
    pub(super) fn has_granted(&self) -> bool {
        !self.granted.is_empty()
    }

    pub(super) fn is_taken(&self, leaf: Leaf) -> bool {
        self.queues.contains_key(&leaf)
    }

    pub(super) fn find_oldest_waiting(&self, leaf: Leaf) -> Option<u64> {
        self.queues.get(&leaf)?.waiting.front().copied()
    }

    /// In no fixed order.
    pub(super) fn list_holders(&self) -> Vec<u64> {
        let holders = self.queues.values().filter_map(|queue| match queue.turn {
            Turn::HeldBy(id) => Some(id),
            Turn::GrantedTo(_) | Turn::Gathering { .. } => None,
        });
        holders.collect()
    }

    /// Rounds that are all stuck, as on replicas that have just failed, hold up others only briefly.
    /// The first rounds of a stampede have had no progress either.
    fn has_room(&mut self, now: impl Fn() -> Micros) -> bool {
        if self.running < MAX_RUNNING / 2 || self.is_advancing(now()) {
            (self.stuck, self.full_since) = (0, None);
        } else if self.running >= self.stuck + MAX_RUNNING
            && now() >= *self.full_since.get_or_insert(now()) + STUCK_TIME
        {
            (self.stuck, self.full_since) = (self.running, None);
        }
        self.running < self.stuck + MAX_RUNNING
    }

    pub(super) fn pop_granted(&mut self, now: impl Fn() -> Micros) -> Option<u64> {
        if !self.has_room(now) {
            return None;
        }
        loop {
            let (leaf, id) = self.granted.pop_front()?;
            let queue = self.queues.get_mut(&leaf).filter(|it| it.turn == Turn::GrantedTo(id));
            if let Some(queue) = queue {
                queue.turn = Turn::HeldBy(id);
                self.running += 1;
                return Some(id);
            }
        }
    }

    pub(super) fn is_advancing(&self, now: Micros) -> bool {
        self.ballots.as_ref().is_some_and(|ballots| ballots.is_advancing(now))
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::PartitionId;

    use super::*;

    fn to_leaf(number: u16) -> Leaf {
        (KeyspaceId::DEFAULT, Subpartition::whole(PartitionId(number)))
    }

    fn pop_all(turns: &mut Turns) -> Vec<u64> {
        std::iter::from_fn(|| turns.pop_granted(|| 0)).collect()
    }

    #[test]
    fn request_that_leaves_before_it_has_started_passes_its_turn_on() {
        let mut turns = Turns::default();
        (1..=3).for_each(|id| turns.join(to_leaf(0), id));
        turns.leave(to_leaf(0), 1, Succession::Oldest, (0, 7));
        assert_eq!((pop_all(&mut turns), turns.running), (vec![2], 1));
        [3, 2].into_iter().for_each(|id| turns.leave(to_leaf(0), id, Succession::Oldest, (0, 7)));
        assert_eq!((pop_all(&mut turns), turns.running, turns.queues.len()), (vec![], 0, 0));
    }

    #[test]
    fn riders_without_a_result_pass_no_request_that_has_stayed_behind() {
        let mut turns = Turns::default();
        (1..=6).for_each(|id| turns.join(to_leaf(0), id));
        turns.take_riders(to_leaf(0), |id| [3, 5].contains(&id));
        turns.return_riders(to_leaf(0), &[3, 5]);
        assert_eq!(turns.queues[&to_leaf(0)].waiting, [2, 3, 4, 5, 6]);
    }

    #[test]
    fn stampede_on_an_idle_core_starts_in_steps() {
        let mut turns = Turns::default();
        (0..1000).for_each(|id| turns.join(to_leaf(id), id.into()));
        let started = [(0, 999), (STUCK_TIME - 1, 0), (STUCK_TIME, 998)].map(|(now, expired)| {
            turns.leave(to_leaf(expired), expired.into(), Succession::Oldest, (now, 0));
            std::iter::from_fn(|| turns.pop_granted(|| now)).count()
        });
        assert_eq!(started, [MAX_RUNNING, 1, MAX_RUNNING]);
    }

    #[test]
    fn turn_after_a_lost_swap_waits_for_its_clients_or_for_a_moment() {
        let mut turns = Turns::default();
        turns.join(to_leaf(0), 1);
        pop_all(&mut turns);
        turns.leave(to_leaf(0), 1, Succession::RandomAfter(2), (0, 1));
        turns.join(to_leaf(0), 2);
        assert!(pop_all(&mut turns).is_empty());
        turns.join(to_leaf(0), 3);
        assert_eq!((pop_all(&mut turns), turns.next_tick()), (vec![3], None));
        turns.leave(to_leaf(0), 3, Succession::RandomAfter(2), (0, 1));
        turns.tick(GATHERING_TIME);
        assert_eq!(pop_all(&mut turns), [2]);
    }
}
