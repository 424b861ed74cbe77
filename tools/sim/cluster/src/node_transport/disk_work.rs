//! The CPU time that a core spends on reads from disk, flushes and compactions.
//!
//! An operation starts when its core has paid for it. So a busy core compacts slowly, and requests
//! wait for the slice of a compaction.

use std::collections::VecDeque;

use coronet_sim::DiskWork;

use crate::service_times::{Bill, Unit, to_kib};

/// Background work yields this often, in microseconds.
const SLICE: f64 = 50.0;

pub(super) type Operation = Box<dyn FnOnce()>;

/// The operations that one core has not paid for, with their prices in microseconds.
#[derive(Default)]
pub(super) struct UnpaidWork {
    reads: Vec<(f64, Operation)>,
    background: VecDeque<(f64, Operation)>,
}

pub(super) fn charge_disk_work(bill: &Bill, work: DiskWork) -> f64 {
    match work {
        DiskWork::PointRead => bill.charge(Unit::DiskRead, 1.0),
        DiskWork::BackgroundRead => bill.charge(Unit::TableOperation, 1.0),
        DiskWork::TableWrite { bytes } => {
            bill.charge(Unit::TableOperation, 1.0) + bill.charge(Unit::TableKib, to_kib(bytes))
        }
    }
}

impl UnpaidWork {
    pub fn push(&mut self, work: DiskWork, micros: f64, operation: Operation) {
        match work {
            DiskWork::PointRead => self.reads.push((micros, operation)),
            DiskWork::BackgroundRead | DiskWork::TableWrite { .. } => {
                self.background.push_back((micros, operation))
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.background.is_empty()
    }

    /// Returns what a turn with `foreground` microseconds of requests pays, and the operations that
    /// start after it. Background work gets as much time as the rest, as at its highest urgency.
    pub fn take_turn(&mut self, foreground: f64) -> (f64, Vec<Operation>) {
        let reads: f64 = self.reads.iter().map(|(micros, _)| micros).sum();
        let mut paid: Vec<_> = self.reads.drain(..).map(|(_, operation)| operation).collect();
        let share = (foreground + reads).max(SLICE);
        let mut left = share;
        while let Some((micros, operation)) = self.background.pop_front() {
            if micros > left {
                self.background.push_front((micros - left, operation));
                return (reads + share, paid);
            }
            left -= micros;
            paid.push(operation);
        }
        (reads + (share - left), paid)
    }
}
