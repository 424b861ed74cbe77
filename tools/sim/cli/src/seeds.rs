//! `coronet sim`: runs simulated clusters, one per seed, until 20 fail or the time is up.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anstream::eprintln;
use coronet_probe::{AVAILABLE, Mark};
use coronet_text::format_count;

use crate::args::{SimArgs, format_command};
use crate::print_line;
use coronet_sim_cluster::checkers::plot;
use coronet_sim_cluster::checkers::staleness::Staleness;
use coronet_sim_cluster::cluster::activity::Activity;
use coronet_sim_cluster::cluster::{self, Options, Report, minimize};
use coronet_sim_cluster::{gossip_only, record, timeline};
use coronet_tools::bench::process::read_cpu_micros;
use coronet_tools::common::exit::{CliError, Exit};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Failed seeds after which the simulation stops.
const MAX_FAILED_SEEDS: usize = 20;
/// Seeds tried for each seeded bug.
#[cfg(debug_assertions)]
const MAX_BUG_SEEDS: u64 = 300;
/// Reads needed for a meaningful rate of stale reads.
const MIN_STALENESS_READS: u64 = 50;
const MAX_MINIMIZE_RUNS: u64 = 500;

/// Sums over all seeds.
#[derive(Default)]
struct Totals {
    seeds: u64,
    failed: Vec<u64>,
    simulated: Duration,
    acknowledged: u64,
    reads: u64,
    faults: u64,
    /// `None` unless the runs are soak runs.
    activity: Option<Activity>,
    hash: u64,
    marks: BTreeMap<Mark, u64>,
    staleness: Staleness,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.simulated += report.simulated;
        self.acknowledged += report.acknowledged;
        self.reads += report.reads;
        self.faults += report.faults;
        self.activity.iter_mut().for_each(|activity| activity.merge(&report.activity));
        for (mark, times) in &report.marks {
            *self.marks.entry(*mark).or_default() += times;
        }
        self.staleness.merge(&report.staleness);
        let mut both = self.hash.to_le_bytes().to_vec();
        both.extend_from_slice(&report.hash.to_le_bytes());
        self.hash = xxhash_rust::xxh3::xxh3_64(&both);
        if !report.violations.is_empty() {
            self.failed.push(report.seed);
        }
    }

    fn format_text(&self) -> String {
        let hours = self.simulated.as_secs_f64() / 3600.0;
        let cpu = read_cpu_micros(std::process::id()).unwrap_or(0).max(1) as f64 / 3.6e9;
        format!(
            "{}, {hours:.2} h simulated at {:.0} h per CPU hour; {} writes acknowledged, {} \
             reads, {} faults{}",
            format_count(self.seeds, "seed"),
            hours / cpu,
            self.acknowledged,
            self.reads,
            self.faults,
            self.activity.map(|activity| format!(", {activity}")).unwrap_or_default()
        )
    }
}

#[cfg(debug_assertions)]
fn find_all_bugs() -> Result<Exit, CliError> {
    print_line("| name | bug | found with | by the checker |\n|---|---|---|---|")?;
    let mut exit = Exit::Ok;
    for bug in cluster::seeded::list_cluster_bugs() {
        let row = cluster::seeded::build_report_row(bug, MAX_BUG_SEEDS);
        if row.is_err() {
            exit = Exit::Data;
        }
        print_line(&row.unwrap_or_else(|missed| missed))?;
    }
    Ok(exit)
}

pub fn run(args: &SimArgs) -> Result<Exit, CliError> {
    #[cfg(debug_assertions)]
    if args.all_bugs {
        return find_all_bugs();
    }
    if let Some(nodes) = args.gossip_only {
        return run_gossip_only(args, usize::from(nodes));
    }
    let seeds = args.seeds();
    let options = args.to_options();
    let began = Instant::now();
    let limit = args.time_limit();
    let mut totals = Totals { activity: args.soak.then(Activity::default), ..Totals::default() };
    let mut last_progress = began;
    // A panic of a simulated node is reported as a violation.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    for seed in seeds {
        let report = cluster::run(seed, &options);
        totals.add(&report);
        print_report(args, &report)?;
        if !report.violations.is_empty() || args.seed.is_some() {
            examine_run(args, &options, report)?;
        }
        let timed_out = limit.is_some_and(|limit| began.elapsed() >= limit);
        if timed_out || totals.failed.len() >= MAX_FAILED_SEEDS {
            break;
        }
        if last_progress.elapsed() >= PROGRESS_INTERVAL {
            last_progress = Instant::now();
            eprintln!("{}", totals.format_text());
        }
    }
    std::panic::set_hook(hook);
    if AVAILABLE {
        let unreached: Vec<_> =
            Mark::ALL.iter().filter(|mark| !totals.marks.contains_key(mark)).collect();
        print_line(&format!("marks not reached: {unreached:?}"))?;
    }
    plot_staleness(args, &totals.staleness)?;
    totals
        .staleness
        .format_table(MIN_STALENESS_READS)
        .iter()
        .try_for_each(|row| print_line(row))?;
    totals
        .staleness
        .find_divergence()
        .iter()
        .try_for_each(|text| print_line(&format!("staleness: {text}")))?;
    let passed = totals.failed.is_empty();
    let verdict = if passed { "passed".to_owned() } else { format!("FAILED {:?}", totals.failed) };
    print_line(&format!("{verdict}: {}; trace {:016x}", totals.format_text(), totals.hash))?;
    Ok(if passed { Exit::Ok } else { Exit::Data })
}

const SMALL_CLUSTER_FAULT_MILLIS: u64 = 30_000;
/// Above 300 nodes the default time with faults is shorter, because the cost grows quadratically.
const LARGE_CLUSTER_FAULT_MILLIS: u64 = 10_000;
const MAX_SMALL_CLUSTER_NODES: usize = 300;

fn run_gossip_only(args: &SimArgs, nodes: usize) -> Result<Exit, CliError> {
    let default = if nodes > MAX_SMALL_CLUSTER_NODES {
        LARGE_CLUSTER_FAULT_MILLIS
    } else {
        SMALL_CLUSTER_FAULT_MILLIS
    };
    let millis = args.seconds.unwrap_or(default);
    let options = gossip_only::Options { nodes, seconds: millis.div_ceil(1_000) };
    let began = Instant::now();
    let limit = args.time_limit();
    let mut failed = Vec::new();
    let mut simulated = Duration::ZERO;
    let mut runs = 0_u64;
    for seed in args.seeds() {
        let report = gossip_only::run(seed, &options);
        simulated += report.simulated;
        runs += 1;
        print_line(&format!(
            "seed {seed}: {nodes} nodes, {:.0} s, bootstrapped after {:.0} s, agreement {:.0} s after \
             the last of {} faults and changes; {} messages, {:.1} MB; without faults {:.2} \
             node-hours with {} false suspicions and {:.0} bytes of gossip per node and second; all \
             nodes suspect a dead node after {:.1} s; trace {:016x}",
            report.simulated.as_secs_f64(),
            report.bootstrap.as_secs_f64(),
            report.agreement.as_secs_f64(),
            report.disturbances,
            report.messages,
            report.bytes as f64 / 1e6,
            report.fault_free.node_hours,
            report.fault_free.false_suspicions,
            report.fault_free.bytes_per_second,
            report.detection.as_secs_f64(),
            report.hash,
        ))?;
        report.violations.iter().try_for_each(|violation| print_line(&format!("  {violation}")))?;
        if !report.violations.is_empty() {
            failed.push(seed);
        }
        if failed.len() >= MAX_FAILED_SEEDS || limit.is_some_and(|limit| began.elapsed() >= limit) {
            break;
        }
    }
    let verdict =
        if failed.is_empty() { "passed".to_owned() } else { format!("FAILED {failed:?}") };
    let rate = simulated.as_secs_f64() * 1e6
        / read_cpu_micros(std::process::id()).unwrap_or(0).max(1) as f64;
    let hours = simulated.as_secs_f64() / 3600.0;
    print_line(&format!(
        "{verdict}: {}, {hours:.2} h simulated at {rate:.1} h per CPU hour",
        format_count(runs, "seed")
    ))?;
    Ok(if failed.is_empty() { Exit::Ok } else { Exit::Data })
}

/// Minimizes a failing run and writes its events, if the arguments request it.
fn examine_run(args: &SimArgs, options: &Options, report: Report) -> Result<(), CliError> {
    let seed = report.seed;
    let mut options = options.clone();
    if args.minimize
        && let Some(first) = report.violations.first().cloned()
    {
        let rerun = |options: &Options| cluster::run(seed, options);
        let smaller = minimize::minimize_run(&options, report, MAX_MINIMIZE_RUNS, rerun);
        options = smaller.options.clone();
        let first = smaller.report.violations.first().unwrap_or(&first);
        let faults = smaller.report.faults;
        let runs = smaller.runs;
        let operations = smaller.operations().len();
        let repeat = format_command(seed, &options);
        print_line(&format!(
            "seed {seed} minimized in {runs} runs to {faults} faults and {operations} operations: \
             {first}; {repeat}"
        ))?;
    }
    let Some(dir) = &args.out else { return Ok(()) };
    let recorded = cluster::run(seed, &Options { record: true, ..options.clone() });
    let failures = match recorded.violations.len() {
        0 => "no failure".to_owned(),
        1 => "one failure".to_owned(),
        more => format!("{more} failures"),
    };
    let title = format!("Seed {seed}: {failures}");
    let about = format!("{}. {}", recorded.setting, format_command(seed, &options));
    let page = timeline::render_page(&title, &about, &recorded.events);
    let failed = |e: std::io::Error| CliError::local("cannot write the events", &e);
    std::fs::create_dir_all(dir).map_err(failed)?;
    for (end, text) in [("txt", record::format_events(&recorded.events)), ("html", page)] {
        let path = dir.join(format!("seed-{seed}.{end}"));
        std::fs::write(&path, text).map_err(failed)?;
        print_line(&format!("wrote {}", path.display()))?;
    }
    Ok(())
}

fn print_report(args: &SimArgs, report: &Report) -> Result<(), CliError> {
    let Report { seed, setting, hash, acknowledged, reads, faults, .. } = report;
    if let Some(first) = report.violations.first() {
        let more = report.violations.len() - 1;
        let repeat = format_command(*seed, &args.to_options());
        print_line(&format!("seed {seed} FAILED: {first} (and {more} more); {repeat}"))?;
    }
    if args.verbose || args.seed.is_some() {
        let seconds = report.simulated.as_secs_f64();
        print_line(&format!(
            "seed {seed}: {setting}; {seconds:.1} s, {acknowledged} writes, {reads} reads, {faults} \
             faults, trace {hash:016x}"
        ))?;
        report.violations.iter().try_for_each(|violation| print_line(&format!("  {violation}")))?;
    }
    Ok(())
}

/// Plots the rate of stale reads if there is an output directory.
fn plot_staleness(args: &SimArgs, staleness: &Staleness) -> Result<(), CliError> {
    let picture = plot::render_svg(staleness, MIN_STALENESS_READS);
    let Some((dir, picture)) = args.out.as_ref().zip(picture) else { return Ok(()) };
    let path = dir.join("staleness.svg");
    let written = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&path, picture));
    written.map_err(|e| CliError::local("cannot write the plot of stale reads", &e))?;
    print_line(&format!("wrote {}", path.display()))
}
