//! Runs the same workloads on Coronet's engine, RocksDB and fjall; started by
//! `perf/engines/run.sh`.

mod child;
mod coronet;
mod driver;
mod fio;
mod fjalls;
mod keys;
mod ops;
mod peer;
mod plot;
mod record;
mod report;
#[cfg(feature = "rocksdb")]
mod rocks;
mod spec;
mod targets;
mod usage;
mod window;

use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::driver::{Plan, Results};
use crate::record::Outcome;
use crate::spec::{Job, Subject, Workload};

/// Also replaces `malloc`, so that all engines, including RocksDB, use the same allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Untyped, because the benchmark only prints its errors.
pub type BenchError = Box<dyn Error + Send + Sync>;

/// Compare Coronet's storage engine with RocksDB and fjall.
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Run workloads and write the results.
    Run(RunArgs),
    /// Rewrite tables and charts of an earlier run.
    Report {
        /// Read the run from this JSON file, and write tables and charts next to it.
        file: PathBuf,
    },
    /// Run one workload on one engine; started by `run`.
    #[command(hide = true)]
    Child {
        /// Run this job, given as JSON.
        job: String,
    },
}

#[derive(clap::Args)]
struct RunArgs {
    /// Use little data and short runs, which finish within ten minutes.
    #[arg(long)]
    quick: bool,
    /// Run only these engines.
    #[arg(long, value_delimiter = ',')]
    engines: Vec<Subject>,
    /// Run only these workloads; list those that write the data first.
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// Use values of these sizes, in bytes.
    #[arg(long, value_delimiter = ',', default_values_t = [1024, 100])]
    values: Vec<usize>,
    /// Set the memtable size in KiB, at least 64. Smaller memtables make a tree as deep as that of
    /// more data; the first level is proportional to them.
    #[arg(long, value_parser = clap::value_parser!(u32).range(64..))]
    memtable_kib: Option<u32>,
    /// Measure the disk of this directory. The run removes what it creates there.
    #[arg(long)]
    scratch: PathBuf,
    /// Write results to this path with the suffixes .json, .md and -*.svg.
    #[arg(long)]
    out: PathBuf,
    /// Pin all threads to this CPU.
    #[arg(long, default_value_t = 0)]
    cpu: usize,
    /// Start no workload after this number of seconds (quick: 560).
    #[arg(long)]
    limit: Option<u64>,
    /// Add a line about the host or the build to the head of the report; repeatable.
    #[arg(long)]
    fact: Vec<String>,
}

fn main() -> Result<(), BenchError> {
    match Cli::parse().verb {
        Verb::Run(args) => run_benchmark(args),
        Verb::Report { file } => {
            let run: report::RunReport = serde_json::from_str(&fs::read_to_string(&file)?)?;
            report::write_files(&run, &file.with_extension(""))
        }
        Verb::Child { job } => {
            let job: Job = serde_json::from_str(&job)?;
            let outcome: Outcome = child::run_job(&job)?;
            println!("{}", serde_json::to_string(&outcome)?);
            Ok(())
        }
    }
}

fn run_benchmark(args: RunArgs) -> Result<(), BenchError> {
    let default_limit = if args.quick { 560 } else { 24 * 3600 };
    let plan = Plan {
        quick: args.quick,
        subjects: if args.engines.is_empty() { spec::list_subjects() } else { args.engines },
        workloads: if args.workloads.is_empty() {
            driver::list_workloads()
        } else {
            args.workloads
        },
        values: args.values,
        memtable_kib: args.memtable_kib.map(|kib| kib as usize),
        scratch: args.scratch,
        cpu: args.cpu,
        limit: Duration::from_secs(args.limit.unwrap_or(default_limit)),
    };
    let has_engine = |subject| plan.subjects.contains(&subject);
    if has_engine(Subject::RocksdbAsync) && !has_engine(Subject::Rocksdb) {
        return Err("rocksdb-async reads the data of rocksdb: add that to --engines".into());
    }
    fs::create_dir_all(&plan.scratch)?;
    if let Some(dir) = args.out.parent() {
        fs::create_dir_all(dir)?;
    }
    let save = |results: &Results| {
        report::write_files(&build_report(&plan, &args.fact, results), &args.out)
    };
    let results = driver::run_plan(&plan, save)?;
    println!("{}", report::render_markdown(&build_report(&plan, &args.fact, &results)));
    println!("written to {}.md, .json and -*.svg", args.out.display());
    Ok(())
}

fn build_report(plan: &Plan, facts: &[String], results: &Results) -> report::RunReport {
    report::RunReport {
        quick: plan.quick,
        cpu: plan.cpu,
        facts: facts.to_vec(),
        sizes: plan.values.iter().map(|bytes| plan.sizes(*bytes)).collect(),
        outcomes: results.outcomes.clone(),
        unmeasured: results.unmeasured.clone(),
        remarks: results.remarks.clone(),
    }
}
