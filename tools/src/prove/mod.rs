//! `coronet prove`: which rates a cluster serves from its disks; `docs/operating/PROVE.md` is its
//! manual.
//!
//! A `survey` asks each node for its machine. The `plan` derives the size of the data, the load and
//! the time from it, and refuses if a disk lacks room. Then sessions of [`crate::bench`] fill a
//! `scratch` keyspace and search for the rate of each mix. The `model` runs the same search on a
//! simulated slice of the cluster, afterwards, so that it takes no CPU from a generator. The `page`
//! sets both side by side.
//!
//! Invariants: nothing is written before the plan is accepted. Only the keyspace that this run has
//! named is written and dropped, and every path out of the measurements drops it.

pub mod model;
mod page;
mod plan;
mod scratch;
mod survey;

use std::path::PathBuf;

use clap::{Args, FromArgMatches};

use crate::bench::args::RunArgs;
use crate::bench::hosts::HostArgs;
use crate::bench::report::Report;
use crate::bench::session::Session;
use crate::common::args::{parse_latency_micros, parse_seconds, parse_size};
use crate::common::exit::{CliError, Exit};
use crate::common::{interrupt, print_progress};
use model::Prediction;
pub(crate) use plan::Plan;
use scratch::ScratchKeyspace;

/// Names and percentages of reads. The writes come first, so that the reads meet an aged tree.
const MIXES: [(&str, u64); 2] = [("writes", 0), ("90 % reads", 90)];

#[derive(Debug, Args)]
pub struct ProveArgs {
    #[command(flatten)]
    hosts: HostArgs,
    /// Start this many generator processes per machine. Defaults to one per two data cores of the
    /// cluster in all, and at most one per two CPUs.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=256))]
    processes: Option<u64>,
    /// Load this many bytes of keys and values, as in 500GiB. By default each node gets twice its
    /// memory.
    #[arg(long, value_name = "SIZE", value_parser = parse_data)]
    data: Option<u64>,
    /// Require this p99 of reads and writes.
    #[arg(long, value_name = "TIME", default_value = "2ms", value_parser = parse_latency_micros)]
    p99: f64,
    /// Measure each rate for this many seconds, after a warm-up of 1/6 of that.
    #[arg(long, default_value_t = 60.0, value_parser = |text: &str| parse_seconds(text, 0.01))]
    seconds: f64,
    /// Write the page to this file. Defaults to prove-DATE-ID.html.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Start without asking.
    #[arg(long)]
    pub yes: bool,
}

fn parse_data(text: &str) -> Result<u64, String> {
    let bytes = Some(parse_size(text)?).filter(|bytes| (64 << 10..=1 << 49).contains(bytes));
    bytes.ok_or_else(|| "use a size from 64KiB to 512TiB".to_owned())
}

/// The searches that have ended, in the order of [`MIXES`].
#[derive(Default)]
struct Findings {
    runs: Vec<Report>,
    predictions: Vec<Prediction>,
}

/// Returns the summary, and why the cluster is not proven. The page has both.
pub(crate) fn execute_plan(plan: &Plan<'_>) -> (String, Result<(), CliError>) {
    let path = plan.args.html.clone().unwrap_or_else(|| format!("{}.html", plan.keyspace).into());
    let write_page = |findings: &Findings, failure: Option<&str>| {
        std::fs::write(&path, page::render(plan, findings, failure))
            .map_err(|e| CliError::local(format!("cannot write {}", path.display()), &e))
    };
    let mut findings = Findings::default();
    if let Err(error) = write_page(&findings, Some("the run has not ended")) {
        return (String::new(), Err(error));
    }
    interrupt::defer_signals();
    interrupt::defer_hangup();
    let verdict = measure_and_predict(plan, &mut findings).and_then(|()| judge(&findings));
    let mut summary = page::format_summary(plan, &findings);
    let written = write_page(&findings, verdict.as_ref().err().map(|it| it.message.as_str()));
    summary.extend(written.is_ok().then(|| format!("page        {}\n", path.display())));
    (summary, verdict.and(written))
}

fn measure_and_predict(plan: &Plan<'_>, findings: &mut Findings) -> Result<(), CliError> {
    let keyspace = ScratchKeyspace::create(&plan.cluster.list_addresses(), &plan.keyspace)?;
    let measured = measure(plan, findings);
    let removed = keyspace.remove();
    if let (Err(first), Err(second)) = (&measured, &removed) {
        return Err(CliError::new(first.exit, format!("{first}; {second}")));
    }
    measured.and(removed)?;
    for (name, read_percent) in MIXES {
        print_progress(&format!("simulating {name} with the cost model"));
        findings.predictions.push(model::predict(plan, read_percent)?);
    }
    Ok(())
}

fn measure(plan: &Plan<'_>, findings: &mut Findings) -> Result<(), CliError> {
    run_bench(plan, "--load-only --interval 10")?;
    let ProveArgs { p99, seconds, .. } = plan.args;
    let (warmup, interval) = (seconds * plan::WARM_UP_SHARE, (seconds / 12.0).max(0.1));
    for (name, read_percent) in MIXES {
        print_progress(&format!("searching for the highest rate of {name}"));
        // With one seed, the second search would ask for the keys that the first has written.
        let options = format!(
            "--read-percent {read_percent} --seed {read_percent} --p99 {p99}us --check \
             --seconds {seconds} --warmup {warmup:.3} --interval {interval:.3}"
        );
        let report = run_bench(plan, &options)?;
        // Pages name and group runs by this field.
        findings.runs.push(Report { quorums: name.to_owned(), ..report });
    }
    Ok(())
}

/// `options` are those of `coronet bench`, for one measurement.
fn run_bench(plan: &Plan<'_>, options: &str) -> Result<Report, CliError> {
    check_interrupt()?;
    let line = format!("bench {} {options}", plan.format_load_options());
    let parser = RunArgs::augment_args(clap::Command::new("bench"));
    let args = parser.try_get_matches_from(line.split(' '));
    let args = args.and_then(|it| RunArgs::from_arg_matches(&it)).map_err(CliError::usage)?;
    let args = RunArgs { hosts: plan.args.hosts.clone(), ..args };
    let job = args.build_job(&plan.cluster.list_addresses(), &plan.keyspace)?;
    let mut session = Session::open(job, &args)?;
    session.inspect_environment()?;
    if !args.load_only {
        print_progress("waiting up to a minute for compactions");
        session.wait_until_compacted();
    }
    let report = session.run(args.plan_measurements()[0])?;
    check_interrupt()?;
    if let wrong @ 1.. = session.count_wrong_reads() {
        let text = format!("{wrong} reads had a wrong value: stop other writers of the keyspace");
        return Err(CliError::new(Exit::Data, text + ", or else report this bug"));
    }
    block_on(plan.cluster.check_unchanged())?;
    match &report.ended_early {
        Some(why) => Err(CliError::new(Exit::Unavailable, why)),
        None => Ok(report),
    }
}

fn check_interrupt() -> Result<(), CliError> {
    if interrupt::is_requested() {
        return Err(CliError::new(Exit::Interrupted, "interrupted"));
    }
    Ok(())
}

fn judge(findings: &Findings) -> Result<(), CliError> {
    for ((name, _), run) in MIXES.iter().zip(&findings.runs) {
        let missing = run.get.as_ref().map_or(0, |get| get.missing);
        let fault = match &run.search {
            _ if missing > 0 => {
                format!("{missing} reads found no value: see `coronet status`")
            }
            Some(search) if search.best_rate.is_none() => search.format_verdict(),
            _ => continue,
        };
        return Err(CliError::new(Exit::Data, format!("{name}: {fault}")));
    }
    Ok(())
}

fn block_on<T>(task: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| CliError::local("cannot start the runtime", &e))?.block_on(task)
}
