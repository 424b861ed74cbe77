//! The work that waits for its turn at a key, or for room in a window.
//!
//! Requests for one key that ask for the same form a *series*. One piece of work of a series runs at
//! a time, and all that arrives meanwhile is combined into the next one.
//!
//! Invariant: a request is combined only with work that has not started, so it misses nothing that
//! was acknowledged before its arrival.

use std::collections::VecDeque;
use std::hash::Hash;

use crate::node::map::{Map, new_map};

pub(super) trait Work {
    type Series: Clone + Eq + Hash;

    /// `None` for work that is combined with no other.
    fn series(&self) -> Option<&Self::Series>;

    /// Other work passes the line.
    fn needs_window(&self) -> bool;

    /// Takes over the requests of work that has arrived later.
    fn combine(&mut self, later: Self);
}

enum Place<W: Work> {
    Single(W),
    /// The waiting work of this series.
    Next(W::Series),
}

pub(super) struct KeyQueue<W: Work> {
    /// Work that waits for the window.
    line: VecDeque<Place<W>>,
    passing: VecDeque<Place<W>>,
    /// Each series has running work or a place, and then its waiting work.
    series: Map<W::Series, Option<W>>,
}

impl<W: Work> KeyQueue<W> {
    pub(super) fn new() -> Self {
        KeyQueue { line: VecDeque::new(), passing: VecDeque::new(), series: new_map() }
    }

    pub(super) fn line_len(&self) -> usize {
        self.line.len()
    }

    pub(super) fn has_series(&self, series: &W::Series) -> bool {
        self.series.contains_key(series)
    }

    pub(super) fn find_waiting(&self, series: &W::Series) -> Option<&W> {
        self.series.get(series)?.as_ref()
    }

    pub(super) fn push(&mut self, work: W) {
        let Some(series) = work.series() else {
            return self.select_line(work.needs_window()).push_back(Place::Single(work));
        };
        match self.series.get_mut(series) {
            Some(Some(waiting)) => waiting.combine(work),
            Some(none) => *none = Some(work),
            None => {
                let series = series.clone();
                self.series.insert(series.clone(), Some(work));
                self.advance_series(series);
            }
        }
    }

    /// The next work that may start. The caller [advances](Self::advance_series) its series later.
    pub(super) fn pop(&mut self, has_room: bool) -> Option<W> {
        match self.passing.pop_front().or_else(|| self.line.pop_front_if(|_| has_room))? {
            Place::Single(work) => Some(work),
            Place::Next(series) => {
                let work = self.take_waiting(&series);
                debug_assert!(work.is_some(), "a series has a place, but no work");
                work
            }
        }
    }

    pub(super) fn take_waiting(&mut self, series: &W::Series) -> Option<W> {
        self.series.get_mut(series)?.take()
    }

    /// Gives the series a place if work waits, and otherwise ends it.
    pub(super) fn advance_series(&mut self, series: W::Series) {
        match self.find_waiting(&series).map(W::needs_window) {
            Some(needs_window) => self.select_line(needs_window).push_back(Place::Next(series)),
            None => drop(self.series.remove(&series)),
        }
    }

    /// Removes the waiting work for which `must_go` is true, with its places.
    pub(super) fn extract(&mut self, mut must_go: impl FnMut(&mut W) -> bool) -> Vec<W> {
        let waiting = self.series.values_mut();
        let mut removed: Vec<W> = waiting.filter_map(|work| work.take_if(&mut must_go)).collect();
        for places in [&mut self.line, &mut self.passing] {
            for _ in 0..places.len() {
                match places.pop_front() {
                    Some(Place::Single(mut work)) => match must_go(&mut work) {
                        true => removed.push(work),
                        false => places.push_back(Place::Single(work)),
                    },
                    Some(Place::Next(series)) if matches!(self.series.get(&series), Some(None)) => {
                        self.series.remove(&series);
                    }
                    place => places.extend(place),
                }
            }
        }
        removed
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.series.is_empty() && self.line.is_empty() && self.passing.is_empty()
    }

    fn select_line(&mut self, needs_window: bool) -> &mut VecDeque<Place<W>> {
        if needs_window { &mut self.line } else { &mut self.passing }
    }
}
