//! The amplification during a phase, from the counters of the nodes or from those of the kernel.

use std::fmt::{self, Write};
use std::time::{Duration, Instant};

use coronet_net::report::WriteAmplification;
use coronet_server::node::amplification::Usage;
use coronet_text::format_duration;
use serde::{Deserialize, Serialize};

use super::driver::Op;
use super::process::read_written_bytes;
use super::report::Report;
use super::sampler::Window;
use super::series::Sample;
use super::settling::{Reading, Settling, TreeChange, WalGrowth};
use super::workload::Workload;

const MAX_SERIES_POINTS: usize = 200;
/// Until then, the nodes' estimate of the live bytes may be from before the end of the fill.
const ESTIMATE_DELAY: Duration = Duration::from_secs(4);

/// Each figure is that of one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Amplification {
    /// `None` unless it has settled. The kernel's counters have no parts.
    pub write: Option<WriteAmplification>,
    /// Why a phase with writes has no `write`.
    pub unsettled: Option<String>,
    /// `write` by the kernel's count, with `--server-pid`.
    pub kernel_write: Option<f64>,
    /// Replicas that stored each write: the cluster writes `write` times this.
    pub replication: Option<f64>,
    /// Size of a stored record per byte of its key and value; it is part of `write` and `space`.
    pub record_size: Option<f64>,
    pub read: Option<f64>,
    /// The mean over the phase, without its first 4 s.
    pub space: Option<f64>,
    pub peak_space: Option<f64>,
    /// How often the phase has overwritten the data.
    pub turnover: f64,
    pub seconds: f64,
    /// Seconds, and the write amplification from the start until then.
    pub series: Vec<(f64, f64)>,
    /// The WAL has grown during the phase.
    #[serde(skip)]
    pub has_preallocation: bool,
}

impl Amplification {
    /// The figures since the start of a node, which need not have settled.
    pub fn of_node(usage: &Usage) -> Amplification {
        Amplification {
            write: usage.write_amplification(),
            record_size: usage.per_client_byte(usage.user_bytes),
            read: usage.read_amplification(),
            space: usage.space_amplification(),
            ..Amplification::default()
        }
    }

    /// `write`, unless it is from the kernel's counters.
    pub fn find_parts(&self) -> Option<WriteAmplification> {
        self.write.filter(|_| self.record_size.is_some())
    }

    /// `scope` names the time or the load that the write amplification is of.
    pub fn write_text(&self, out: &mut String, label: &str, scope: &str) -> fmt::Result {
        if let Some(write) = &self.write {
            writeln!(out, "{label:<11} write amplification {:.2}, {scope}", write.total)?;
            if let Some(parts) = self.find_parts() {
                writeln!(out, "  parts     {parts}")?;
            }
            if let Some(kernel) = self.kernel_write {
                writeln!(out, "  kernel    {kernel:.2} by the count of the kernel")?;
            }
            if let Some(replicas) = self.replication.filter(|replicas| *replicas >= 1.05) {
                let total = write.total * replicas;
                writeln!(out, "  replicas  times {replicas:.2} for the cluster: {total:.1}")?;
            }
            if let Some(size) = self.record_size {
                writeln!(out, "  records   {size:.2} times the size of key and value")?;
            }
        }
        if let Some(why) = &self.unsettled {
            writeln!(out, "{label:<11} write amplification unknown: {why}")?;
        }
        Ok(())
    }

    pub fn write_reads_and_space(&self, out: &mut String) -> fmt::Result {
        if let Some(read) = self.read.filter(|read| *read > 0.0) {
            writeln!(out, "reads       read amplification {read:.2}, SSTables per point read")?;
        }
        if let Some(space) = self.space {
            let peak =
                self.peak_space.map(|peak| format!(", at most {peak:.2}")).unwrap_or_default();
            writeln!(out, "space       space amplification {space:.2}{peak}")?;
        }
        Ok(())
    }

    pub fn describe_window(&self) -> String {
        let time = format_duration(Duration::from_secs_f64(self.seconds));
        format!("settled over {time} and {:.1} times the data", self.turnover)
    }
}

/// Follows one phase.
pub(super) struct Meter<'a> {
    workload: &'a Workload,
    pids: &'a [u32],
    started: Instant,
    kernel_start: Option<u64>,
    /// Successful writes of a value.
    writes: u64,
    deletions: u64,
    settling: Settling,
    wal: WalGrowth,
    spaces: Spaces,
}

#[derive(Default)]
struct Spaces {
    sum: f64,
    count: f64,
    peak: Option<f64>,
}

impl<'a> Meter<'a> {
    pub fn start(workload: &'a Workload, pids: &'a [u32]) -> Meter<'a> {
        Meter {
            workload,
            pids,
            started: Instant::now(),
            kernel_start: sum_written_bytes(pids),
            writes: 0,
            deletions: 0,
            settling: Settling::default(),
            wal: WalGrowth::default(),
            spaces: Spaces::default(),
        }
    }

    /// Whether the nodes or the kernel count what the servers write.
    pub fn can_measure(&self, window: &Window) -> bool {
        window.start.read_usage().is_some() || self.kernel_start.is_some()
    }

    pub fn record_interval(&mut self, sample: &Sample, window: &Window) {
        let count = |op| sample.ops.get(&op).map_or(0, |figures| figures.count);
        self.writes += Op::WRITES.into_iter().map(count).sum::<u64>();
        self.deletions += count(Op::Delete);
        let counters = [&window.start, &window.growth];
        let preallocated = counters.map(|it| it.get("engine.wal_preallocated_bytes")).iter().sum();
        self.wal.record(preallocated, window.growth.get("engine.wal_bytes"));
        self.take_reading(window);
    }

    /// Whether the phase has left nothing of a new tree and a new node.
    pub fn is_aged(&self) -> bool {
        self.compute_turnover() >= 1.0 && self.wal.has_ended()
    }

    pub fn describe_aging(&self) -> String {
        let turnover = self.compute_turnover();
        let state = match Duration::try_from_secs_f64(
            self.started.elapsed().as_secs_f64() * (1.0 / turnover - 1.0),
        ) {
            Ok(left) => format!("about {} left", format_duration(left)),
            Err(_) if self.wal.has_ended() => String::new(),
            Err(_) => "until the WAL has its final size".to_owned(),
        };
        format!("{turnover:.1} x the data  {state}")
    }

    /// Whether new segments of the WAL spoil the figure of this phase.
    pub fn has_preallocation(&self) -> bool {
        self.settling.has_preallocation()
    }

    pub fn is_settled(&self) -> bool {
        self.settling.find_shortfall().is_none()
    }

    pub fn describe_settling(&self) -> String {
        let Some(last) = self.settling.readings().last() else { return String::new() };
        let left = self.settling.estimate_seconds_left();
        let state = match self.settling.find_shortfall() {
            None => "settled".to_owned(),
            Some(why) if left < 1.0 => why.to_string(),
            Some(_) => format!("about {} left", format_duration(Duration::from_secs(left as u64))),
        };
        format!("{:.1} x the data  so far {:.2}  {state}", last.turnover, last.done)
    }

    /// `report` also has the replies after the last interval.
    pub fn finish(mut self, window: &Window, report: &Report) -> Option<Amplification> {
        if !self.can_measure(window) {
            return None;
        }
        // The verdict that has completed a phase stands, whatever its last moments add.
        let was_settled = self.is_settled();
        let had_preallocation = self.has_preallocation();
        let count = |op| report.figures(op).map_or(0, |figures| figures.count);
        self.writes = Op::WRITES.into_iter().map(count).sum();
        self.deletions = count(Op::Delete);
        self.take_reading(window);
        let readings = self.settling.readings();
        let points = readings.iter().step_by(readings.len().div_ceil(MAX_SERIES_POINTS).max(1));
        let usage = read_window(window).map(|(start, usage)| usage.with_debt_since(&start));
        let sent = self.count_sent_bytes() as f64;
        let mut result = Amplification {
            replication: (sent > 0.0).then(|| self.count_stored_bytes(usage.as_ref()) / sent),
            space: (self.spaces.count > 0.0).then(|| self.spaces.sum / self.spaces.count),
            peak_space: self.spaces.peak,
            has_preallocation: had_preallocation,
            turnover: self.compute_turnover(),
            seconds: self.started.elapsed().as_secs_f64(),
            series: points.map(|reading| (reading.seconds, reading.done)).collect(),
            ..usage.as_ref().map(Amplification::of_node).unwrap_or_default()
        };
        let shortfall = self.settling.find_shortfall().filter(|_| !was_settled);
        if sent == 0.0 || shortfall.is_some() {
            result.write = None;
            let left = Duration::from_secs(self.settling.estimate_seconds_left() as u64);
            let describe = |why| match left.is_zero() {
                true => format!("{why}"),
                false => format!("{why}; it needs about {} more", format_duration(left)),
            };
            result.unsettled = shortfall.filter(|_| sent > 0.0).map(describe);
            return Some(result);
        }
        result.kernel_write = self.read_kernel_ratio(usage.as_ref());
        let of_kernel = |total| WriteAmplification { total, ..WriteAmplification::default() };
        result.write = result.write.or(result.kernel_write.map(of_kernel));
        Some(result)
    }

    fn take_reading(&mut self, window: &Window) {
        let counted = read_window(window);
        let space = counted.and_then(|(_, usage)| usage.space_amplification());
        if let Some(space) = space.filter(|_| self.started.elapsed() >= ESTIMATE_DELAY) {
            self.spaces.sum += space;
            self.spaces.count += 1.0;
            self.spaces.peak = Some(self.spaces.peak.map_or(space, |peak| peak.max(space)));
        }
        let total = |usage: Usage| usage.write_amplification().map(|write| write.total);
        let zeros = window.growth.get("engine.wal_preallocated_bytes");
        let ratios = match counted {
            Some((start, usage)) => total(usage).zip(total(usage.with_debt_since(&start))),
            None => self.read_kernel_ratio(None).map(|ratio| (ratio, ratio)),
        };
        if let Some((done, due)) = ratios.filter(|_| self.writes + self.deletions > 0) {
            self.settling.record(Reading {
                seconds: self.started.elapsed().as_secs_f64(),
                turnover: self.compute_turnover(),
                done,
                due,
                preallocated: counted
                    .and_then(|(_, usage)| usage.per_client_byte(zeros))
                    .unwrap_or(0.0),
                tree: counted.map(|(start, usage)| TreeChange::between(&start, &usage)),
            });
        }
    }

    fn compute_turnover(&self) -> f64 {
        (self.writes + self.deletions) as f64 / self.workload.keys as f64
    }

    fn count_sent_bytes(&self) -> u64 {
        let keys = (self.writes + self.deletions) * u64::from(self.workload.key_size);
        keys + self.writes * u64::from(self.workload.value_size)
    }

    /// Without counters, each process is taken to store every key.
    fn count_stored_bytes(&self, usage: Option<&Usage>) -> f64 {
        let everywhere = self.count_sent_bytes() * self.pids.len() as u64;
        usage.map_or(everywhere, |usage| usage.client_bytes) as f64
    }

    fn read_kernel_ratio(&self, usage: Option<&Usage>) -> Option<f64> {
        let written = sum_written_bytes(self.pids)?.saturating_sub(self.kernel_start?);
        let ratio = written as f64 / self.count_stored_bytes(usage);
        ratio.is_finite().then_some(ratio)
    }
}

/// The usage at the start of the window, and within it.
fn read_window(window: &Window) -> Option<(Usage, Usage)> {
    window.start.read_usage().zip(window.growth.read_usage())
}

fn sum_written_bytes(pids: &[u32]) -> Option<u64> {
    pids.first()?;
    pids.iter().map(|&pid| read_written_bytes(pid)).sum()
}
