//! A bounded queue in which one source cannot displace or starve the others.

use std::collections::VecDeque;

/// Sources take turns. A push takes time linear in their number, so only helper threads use it.
#[derive(Debug)]
pub struct FairQueue<S, T> {
    /// In the order of their turns. No lane is empty.
    lanes: VecDeque<Lane<S, T>>,
    capacity: usize,
}

#[derive(Debug)]
struct Lane<S, T> {
    source: S,
    items: VecDeque<T>,
}

impl<S: PartialEq, T> FairQueue<S, T> {
    pub fn new(capacity: usize) -> Self {
        FairQueue { lanes: VecDeque::new(), capacity }
    }

    pub fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// If the queue is full, evicts and returns the oldest item of the source that has the most.
    pub fn push(&mut self, source: S, item: T) -> Option<T> {
        match self.lanes.iter_mut().find(|lane| lane.source == source) {
            Some(lane) => lane.items.push_back(item),
            None => self.lanes.push_back(Lane { source, items: VecDeque::from([item]) }),
        }
        if self.lanes.iter().map(|lane| lane.items.len()).sum::<usize>() <= self.capacity {
            return None;
        }
        let longest = self.lanes.iter_mut().rev().max_by_key(|lane| lane.items.len())?;
        let evicted = longest.items.pop_front();
        self.lanes.retain(|lane| !lane.items.is_empty());
        evicted
    }

    /// Takes the oldest item of the source whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        let mut lane = self.lanes.pop_front()?;
        let item = lane.items.pop_front();
        if !lane.items.is_empty() {
            self.lanes.push_back(lane);
        }
        item
    }

    pub fn retain(&mut self, is_kept: impl Fn(&T) -> bool) {
        self.lanes.iter_mut().for_each(|lane| lane.items.retain(&is_kept));
        self.lanes.retain(|lane| !lane.items.is_empty());
    }
}
