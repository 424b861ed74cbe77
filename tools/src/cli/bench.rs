//! `coronet bench`: prints, saves and compares reports.

use std::path::Path;
use std::time::Duration;

use coronet_net::text_file::read_text;

use super::confirm::{confirm_replacement, require_consent};
use super::{print, print_json, start_runtime};
use crate::bench::args::{BenchArgs, BenchCommand, CompareArgs, RunArgs};
use crate::bench::compare::{Verdict, compare_runs};
use crate::bench::driver::BenchError;
use crate::bench::foreign::{find_foreign_key, writes_unseen_keys};
use crate::bench::report::Report;
use crate::bench::session::Session;
use crate::bench::{page, worker};
use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;

pub fn run(addr: &str, keyspace: &str, args: &BenchArgs) -> Result<Exit, CliError> {
    match &args.command {
        None => return run_measurements(args.run.build_job(addr, keyspace)?, &args.run),
        Some(BenchCommand::Compare(args)) => return compare_files(args),
        Some(BenchCommand::Page { runs }) => {
            print(page::render_runs(&read_runs(runs)?).as_bytes())?
        }
        Some(BenchCommand::Worker) if args.run.remote => worker::serve_remote_parent(),
        Some(BenchCommand::Worker) => worker::serve_commands(),
    }
    Ok(Exit::Ok)
}

fn run_measurements(job: worker::Job, args: &RunArgs) -> Result<Exit, CliError> {
    if writes_unseen_keys(&job, args) {
        let loss =
            format!("this can replace stored values of keys that begin with {}", args.prefix);
        require_consent(&loss, "replace them?", args.yes)?;
    } else if !args.yes {
        confirm_replacement(start_runtime()?.block_on(find_foreign_key(&job, args)))?;
    }
    let mut session = Session::open(job, args)?;
    // The exit code is that of a run in which nothing succeeds.
    if let Err(refusal) = session.inspect_environment() {
        return Err(CliError::new(Exit::Unavailable, refusal.to_string()));
    }
    if args.steady && !session.require_steady_state(Duration::from_secs_f64(args.settle_limit)) {
        return Err(CliError::usage(
            "--steady needs a count of the bytes that the servers write: use the binary \
             protocol of nodes from 0.2.0 on, or --server-pid for local processes of the same user",
        ));
    }
    let mut runs = Vec::new();
    // Reports a wrong path before the run starts.
    write_page(args.html.as_deref(), || page::render_runs(&runs))?;
    interrupt::defer_signals();
    for plan in args.plan_measurements() {
        let report = session.run(plan)?;
        if args.json {
            print_json(&report.to_json())?;
            for warning in report.collect_warnings().iter().filter(|_| !args.quiet) {
                anstream::eprintln!("coronet: warning: {warning}");
            }
        } else {
            let separator = if runs.is_empty() { "" } else { "\n" };
            print(format!("{separator}{}", report.format_text()).as_bytes())?;
        }
        let is_last = report.ended_early.is_some() || interrupt::is_requested();
        runs.push(report);
        write_page(args.html.as_deref(), || page::render_runs(&runs))?;
        if is_last {
            break;
        }
    }
    let is_unsettled = runs.iter().any(|run| run.steady == Some(false));
    let failure = runs.iter().map(to_exit).find(|exit| *exit != Exit::Ok);
    Ok(failure.unwrap_or(if is_unsettled { Exit::Data } else { Exit::Ok }))
}

fn to_exit(run: &Report) -> Exit {
    if interrupt::is_requested() {
        Exit::Interrupted
    } else if run.count_wrong_reads() > 0 || run.has_missed_objective() {
        Exit::Data
    } else if run.ended_early.is_some() || run.ops().next().is_none() {
        Exit::Unavailable
    } else {
        Exit::Ok
    }
}

fn compare_files(args: &CompareArgs) -> Result<Exit, CliError> {
    let a = read_runs(&args.a)?;
    let b = read_runs(&args.b)?;
    let comparison = compare_runs(&a, &b, args.threshold).map_err(CliError::usage)?;
    if args.json {
        print_json(&comparison)?;
    } else {
        print(comparison.format_text().as_bytes())?;
    }
    write_page(args.html.as_deref(), || page::render_comparison(&comparison, &a, &b))?;
    Ok(match comparison.verdict {
        Verdict::NoDifference | Verdict::Better => Exit::Ok,
        Verdict::Worse | Verdict::Mixed => Exit::Data,
    })
}

/// Fails with the code of invalid arguments, because code 8 is the verdict "worse".
fn read_runs(path: &Path) -> Result<Vec<Report>, CliError> {
    let invalid = |why: &dyn std::fmt::Display| {
        let path = path.display();
        CliError::usage(format!("cannot read {path}: {why}; create it with `coronet bench --json`"))
    };
    let text = read_text(path).map_err(|e| invalid(&e))?;
    let runs = serde_json::Deserializer::from_str(&text).into_iter();
    let runs: Vec<Report> = runs.collect::<Result<_, _>>().map_err(|e| invalid(&e))?;
    if runs.is_empty() { Err(invalid(&"it is empty")) } else { Ok(runs) }
}

fn write_page(path: Option<&Path>, render: impl FnOnce() -> String) -> Result<(), CliError> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, render())
        .map_err(|e| CliError::local(format!("cannot write {}", path.display()), &e))
}

impl From<BenchError> for CliError {
    fn from(error: BenchError) -> CliError {
        let exit = match error {
            BenchError::Connect { .. } | BenchError::Unavailable(_) => Exit::Unavailable,
            BenchError::Io { .. } if error.is_unavailable() => Exit::Unavailable,
            BenchError::Io { .. } => Exit::Data,
            BenchError::Protocol(_) | BenchError::Refused(_) | BenchError::WorkerLost => {
                Exit::Failed
            }
        };
        CliError::new(exit, error.to_string())
    }
}
