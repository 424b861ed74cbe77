//! How busy the threads of the cores are, and whether the control cores limit the node.

use std::collections::{BTreeMap, VecDeque};

use coronet_lsm::env::Nanos;
use coronet_ring::CoreId;

use crate::node::{ControlMessage, NodeEnv};

/// Cores report once per second, so the load covers the last 5 s.
const MAX_SAMPLES: usize = 6;
/// From this load on, requests queue at a control core.
const SATURATED_PERCENT: u64 = 85;
/// More control cores help only if the data cores have this much more room.
const MIN_GAP_PERCENT: u64 = 15;

/// The CPU time of the thread that runs a core.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CpuSample {
    /// A control core that shares the thread of a data core names that core.
    pub thread: CoreId,
    pub cpu_micros: u64,
    pub taken_at: Nanos,
}

impl CpuSample {
    /// `None` if the shell does not measure CPU time.
    pub(crate) fn take(env: &impl NodeEnv) -> Option<Self> {
        Some(CpuSample { thread: env.core(), cpu_micros: env.cpu_micros()?, taken_at: env.now() })
    }

    pub(crate) fn to_message(self, core: CoreId) -> ControlMessage {
        ControlMessage::CpuTime { core, thread: self.thread, micros: self.cpu_micros }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// Of the busiest thread that runs a control core.
    pub control_percent: u64,
    /// Mean of the threads that run only a data core; `None` if there are none.
    pub data_percent: Option<u64>,
}

impl Load {
    pub fn is_limited_by_control(&self) -> bool {
        self.control_percent >= SATURATED_PERCENT
            && self.data_percent.is_some_and(|data| data + MIN_GAP_PERCENT <= self.control_percent)
    }
}

#[derive(Debug)]
pub(crate) struct CoreLoads {
    data_cores: u16,
    /// By the address of the core, oldest first.
    samples: BTreeMap<CoreId, VecDeque<CpuSample>>,
}

impl CoreLoads {
    pub fn new(data_cores: u16) -> Self {
        CoreLoads { data_cores, samples: BTreeMap::new() }
    }

    pub fn record(&mut self, core: CoreId, sample: CpuSample) {
        let samples = self.samples.entry(core).or_default();
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    pub fn summarize(&self) -> Load {
        let threads = |(_, samples)| compute_percent(samples);
        let first_control = CoreId(self.data_cores);
        let control: BTreeMap<_, _> =
            self.samples.range(first_control..).filter_map(threads).collect();
        let data = self.samples.range(..first_control).filter_map(threads);
        let data = data.filter(|(thread, _)| !control.contains_key(thread));
        let (count, sum) = data.fold((0, 0), |(count, sum), (_, load)| (count + 1, sum + load));
        Load {
            control_percent: control.into_values().max().unwrap_or(0),
            data_percent: u64::checked_div(sum, count),
        }
    }
}

/// The thread and its load; `None` before the second sample.
fn compute_percent(samples: &VecDeque<CpuSample>) -> Option<(CoreId, u64)> {
    let (first, last) = (samples.front()?, samples.back()?);
    let elapsed = last.taken_at.since(first.taken_at).as_micros();
    let used = u128::from(last.cpu_micros.saturating_sub(first.cpu_micros));
    Some((last.thread, (used * 100 + elapsed / 2).checked_div(elapsed)?.min(100) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each core is its thread and the load of that thread, by address.
    fn record_seconds(loads: &mut CoreLoads, seconds: std::ops::Range<u64>, cores: &[(u16, u64)]) {
        for second in seconds {
            for (core, &(thread, percent)) in (0..).map(CoreId).zip(cores) {
                let last = loads.samples.get(&core).and_then(VecDeque::back);
                let cpu_micros = last.map_or(0, |last| last.cpu_micros) + percent * 10_000;
                let taken_at = Nanos(second * 1_000_000_000);
                loads.record(core, CpuSample { thread: CoreId(thread), cpu_micros, taken_at });
            }
        }
    }

    #[test]
    fn control_is_the_limit_only_if_it_is_saturated_and_the_data_cores_are_not() {
        for (cores, control_percent, data_percent, is_limited) in [
            (&[(0, 40), (1, 60), (2, 30), (3, 95)][..], 95, Some(50), true),
            (&[(0, 10), (1, 10), (2, 80)], 80, Some(10), false),
            (&[(0, 90), (1, 90), (2, 99)], 99, Some(90), false),
            (&[(0, 99), (1, 40), (0, 99)], 99, Some(40), true),
            (&[(0, 99), (1, 99), (0, 99), (1, 99)], 99, None, false),
        ] {
            let mut loads = CoreLoads::new(2);
            record_seconds(&mut loads, 0..10, cores);
            assert_eq!(loads.summarize(), Load { control_percent, data_percent });
            assert_eq!(loads.summarize().is_limited_by_control(), is_limited, "{cores:?}");
        }
    }

    #[test]
    fn load_covers_the_last_five_seconds() {
        let mut loads = CoreLoads::new(1);
        record_seconds(&mut loads, 0..1, &[(0, 20), (1, 100)]);
        assert_eq!(loads.summarize(), Load::default());
        record_seconds(&mut loads, 1..20, &[(0, 20), (1, 100)]);
        record_seconds(&mut loads, 20..24, &[(0, 20), (1, 0)]);
        assert_eq!(loads.summarize(), Load { control_percent: 20, data_percent: Some(20) });
    }
}
