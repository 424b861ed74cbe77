//! Target and direction of a cursor movement.

use std::ops::{Bound, Range};

/// Direction of a cursor or scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Direction {
    /// Keys ascend.
    #[default]
    Forward,
    /// Keys descend.
    Backward,
}

impl Direction {
    /// The first position in this direction; there must be one.
    pub(super) fn peek_position(self, positions: &Range<usize>) -> usize {
        match self {
            Direction::Forward => positions.start,
            Direction::Backward => positions.end - 1,
        }
    }

    /// Removes the first position in this direction.
    pub(super) fn pop_position(self, positions: &mut Range<usize>) {
        match self {
            Direction::Forward => positions.start += 1,
            Direction::Backward => positions.end -= 1,
        }
    }
}

/// Where a cursor moves, and in which direction it continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seek<'a> {
    /// Moves to the first entry at or after this key, then forward.
    Forward(&'a [u8]),
    /// Moves to the last entry within this bound, then backward.
    Backward(Bound<&'a [u8]>),
}

impl Seek<'_> {
    /// Direction after the seek.
    pub fn direction(&self) -> Direction {
        match self {
            Seek::Forward(_) => Direction::Forward,
            Seek::Backward(_) => Direction::Backward,
        }
    }

    /// A seek to the first entry in `direction`.
    pub(super) fn to_first(direction: Direction) -> Self {
        match direction {
            Direction::Forward => Seek::Forward(&[]),
            Direction::Backward => Seek::Backward(Bound::Unbounded),
        }
    }

    /// Whether the seek moves past `key`.
    pub(super) fn is_past(&self, key: &[u8]) -> bool {
        match self {
            Seek::Forward(first) => key < *first,
            Seek::Backward(Bound::Included(last)) => key > *last,
            Seek::Backward(Bound::Excluded(last)) => key >= *last,
            Seek::Backward(Bound::Unbounded) => false,
        }
    }
}

impl<'a> From<&'a [u8]> for Seek<'a> {
    fn from(key: &'a [u8]) -> Self {
        Seek::Forward(key)
    }
}

impl<'a> From<&'a Vec<u8>> for Seek<'a> {
    fn from(key: &'a Vec<u8>) -> Self {
        Seek::Forward(key)
    }
}

impl<'a, const N: usize> From<&'a [u8; N]> for Seek<'a> {
    fn from(key: &'a [u8; N]) -> Self {
        Seek::Forward(key)
    }
}
