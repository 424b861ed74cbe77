//! A bounded queue in which one source cannot displace or starve the others.

use std::collections::VecDeque;

/// Sources take turns. A push takes time linear in their number, so only helper threads use it.
#[derive(Debug)]
pub struct FairQueue<S, T> {
    /// One non-empty queue per source, in the order of their turns.
    queues: VecDeque<SourceQueue<S, T>>,
    capacity: usize,
}

#[derive(Debug)]
struct SourceQueue<S, T> {
    source: S,
    items: VecDeque<T>,
}

impl<S: PartialEq, T> FairQueue<S, T> {
    pub fn new(capacity: usize) -> Self {
        FairQueue { queues: VecDeque::new(), capacity }
    }

    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// If the queue is full, evicts and returns the oldest item of the source that has the most.
    pub fn push(&mut self, source: S, item: T) -> Option<T> {
        match self.queues.iter_mut().find(|queue| queue.source == source) {
            Some(queue) => queue.items.push_back(item),
            None => self.queues.push_back(SourceQueue { source, items: VecDeque::from([item]) }),
        }
        if self.queues.iter().map(|queue| queue.items.len()).sum::<usize>() <= self.capacity {
            return None;
        }
        let longest = self.queues.iter_mut().rev().max_by_key(|queue| queue.items.len())?;
        let evicted = longest.items.pop_front();
        self.queues.retain(|queue| !queue.items.is_empty());
        evicted
    }

    /// Takes the oldest item of the source whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        let mut queue = self.queues.pop_front()?;
        let item = queue.items.pop_front();
        if !queue.items.is_empty() {
            self.queues.push_back(queue);
        }
        item
    }

    pub fn retain(&mut self, is_kept: impl Fn(&T) -> bool) {
        self.queues.iter_mut().for_each(|queue| queue.items.retain(&is_kept));
        self.queues.retain(|queue| !queue.items.is_empty());
    }
}
