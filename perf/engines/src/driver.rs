//! Starts a child process for each engine and workload, one at a time, and collects the results.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::ValueEnum;

use crate::BenchError;
use crate::fio;
use crate::record::{MissingOutcome, Outcome};
use crate::spec::{Job, Sizes, Subject, Workload};

/// What to run, with which settings.
pub struct Plan {
    /// Small data and short runs.
    pub quick: bool,
    pub subjects: Vec<Subject>,
    /// Must contain the fills that create the data of the others.
    pub workloads: Vec<Workload>,
    /// Sizes of values in bytes.
    pub values: Vec<usize>,
    /// Overrides the size of memtables, which otherwise depends on the size of the data.
    pub memtable_kib: Option<usize>,
    /// Directory for the data; the run removes what it creates.
    pub scratch: PathBuf,
    /// CPU to which all children are pinned.
    pub cpu: usize,
    /// After this time the driver kills the running child and skips the remaining ones.
    pub limit: Duration,
}

impl Plan {
    pub fn sizes(&self, value_bytes: usize) -> Sizes {
        let mut sizes = Sizes::new(value_bytes, self.quick);
        if let Some(kib) = self.memtable_kib {
            sizes.memtable_bytes = kib << 10;
        }
        sizes
    }
}

#[derive(Default)]
pub struct Results {
    /// In the order of the runs.
    pub outcomes: Vec<Outcome>,
    pub unmeasured: Vec<MissingOutcome>,
    /// Remarks for the report, one line each.
    pub remarks: Vec<String>,
}

/// Calls `save` after each workload of an engine, so that an interrupted run leaves its results.
/// Errors of children are part of the results.
pub fn run_plan(
    plan: &Plan,
    mut save: impl FnMut(&Results) -> Result<(), BenchError>,
) -> Result<Results, BenchError> {
    let started = Instant::now();
    let mut results = Results::default();
    if !plan.subjects.contains(&Subject::Rocksdb) {
        let why = "RocksDB was not run, so ratios to it are missing";
        results.remarks.push(why.to_owned());
    }
    let runs = |workload: &Workload| {
        (0..workload.rounds())
            .map(|round| list_participants(plan, *workload, round).count())
            .sum::<usize>()
    };
    let total = plan.workloads.iter().map(runs).sum::<usize>() * plan.values.len();
    let mut number = 0;
    for value_bytes in &plan.values {
        let sizes = plan.sizes(*value_bytes);
        for workload in &plan.workloads {
            let first = results.outcomes.len();
            let subjects =
                (0..workload.rounds()).flat_map(|round| list_participants(plan, *workload, round));
            for subject in subjects {
                number += 1;
                let job = new_job(plan, &sizes, *workload, subject);
                let what = format!("{}, {}, {value_bytes} B", subject.name(), workload.name());
                let left = plan.limit.saturating_sub(started.elapsed());
                if left.is_zero() {
                    results.unmeasured.push(build_unmeasured(&job, "not run: time limit reached"));
                    continue;
                }
                eprint!("[{number}/{total}, {:>4.0} s] {what}: ", started.elapsed().as_secs_f64());
                run_step(&job, left, &mut results);
                save(&results)?;
            }
            let rounds = results.outcomes.split_off(first);
            results.outcomes.extend(select_medians(*workload, rounds));
        }
        for subject in &plan.subjects {
            remove_dir(&build_data_dir_path(plan, *subject, false))?;
            remove_dir(&build_data_dir_path(plan, *subject, true))?;
        }
    }
    save(&results)?;
    Ok(results)
}

/// Returns the engines of one round. Only the first round includes fjall, because no target refers
/// to it.
fn list_participants(
    plan: &Plan,
    workload: Workload,
    round: usize,
) -> impl Iterator<Item = Subject> {
    plan.subjects.iter().copied().filter(move |subject| {
        workload.can_run_on(*subject) && (round == 0 || *subject != Subject::Fjall)
    })
}

/// Returns for each engine the round with the median latency, or throughput if the workload has no
/// latency target. Its notes list the values of all rounds.
fn select_medians(workload: Workload, rounds: Vec<Outcome>) -> Vec<Outcome> {
    let value = |outcome: &Outcome| match workload.has_writer() {
        true => outcome.reads.p999,
        false => outcome.throughput(),
    };
    let unit = if workload.has_writer() { "p99.9 of reads, us" } else { "operations/s" };
    let mut rounds_by_engine: Vec<Vec<Outcome>> = Vec::new();
    for outcome in rounds {
        match rounds_by_engine.iter_mut().find(|rows| rows[0].subject == outcome.subject) {
            Some(rows) => rows.push(outcome),
            None => rounds_by_engine.push(vec![outcome]),
        }
    }
    let median = |mut rows: Vec<Outcome>| {
        let all: Vec<String> = rows.iter().map(|row| format!("{:.0}", value(row))).collect();
        rows.sort_by(|one, other| value(one).total_cmp(&value(other)));
        let mut row = rows.swap_remove((rows.len() - 1) / 2);
        if all.len() > 1 {
            row.notes.push(format!("rounds in turn, {unit}: {}", all.join(", ")));
        }
        row
    };
    rounds_by_engine.into_iter().map(median).collect()
}

fn build_data_dir_path(plan: &Plan, subject: Subject, deep: bool) -> PathBuf {
    let subject = if subject == Subject::RocksdbAsync { Subject::Rocksdb } else { subject };
    plan.scratch.join(format!("{}{}", subject.name(), if deep { "-deep" } else { "" }))
}

fn new_job(plan: &Plan, sizes: &Sizes, workload: Workload, subject: Subject) -> Job {
    let deep = workload.is_deep();
    let sizes = if deep { sizes.clone().with_deep_tree() } else { sizes.clone() };
    Job { subject, workload, sizes, dir: build_data_dir_path(plan, subject, deep), cpu: plan.cpu }
}

fn remove_dir(dir: &Path) -> Result<(), BenchError> {
    if dir.exists() { Ok(fs::remove_dir_all(dir)?) } else { Ok(()) }
}

fn build_unmeasured(job: &Job, why: &str) -> MissingOutcome {
    MissingOutcome {
        subject: job.subject.name().to_owned(),
        workload: job.workload.name().to_owned(),
        value_bytes: job.sizes.value_bytes,
        why: why.to_owned(),
    }
}

/// Runs one child, followed by fio if the workload compares the two.
fn run_step(job: &Job, left: Duration, results: &mut Results) {
    let started = Instant::now();
    let mut outcomes = vec![("", run_child(job, left.min(job.limit())))];
    if job.subject == Subject::Coronet && job.workload.is_cold() {
        if fio::is_installed() {
            outcomes.push(("fio: ", fio::run_job(job)));
        } else {
            let why = build_unmeasured(job, "fio is not installed");
            results.unmeasured.push(MissingOutcome { subject: "fio".to_owned(), ..why });
        }
    }
    for (who, outcome) in outcomes {
        match outcome {
            Ok(outcome) => {
                eprintln!(
                    "{} {:.0}/s, {:.2} CPU s per million, took {:.1} s",
                    outcome.subject,
                    outcome.throughput(),
                    outcome.cpu_per_million(),
                    started.elapsed().as_secs_f64()
                );
                results.outcomes.push(outcome);
            }
            Err(error) => {
                eprintln!("{who}failed: {error}");
                results.unmeasured.push(build_unmeasured(job, &format!("{who}{error}")));
            }
        }
    }
}

/// Kills the child after `limit`.
fn run_child(job: &Job, limit: Duration) -> Result<Outcome, BenchError> {
    let mut child = Command::new("taskset")
        .args(["-c", &job.cpu.to_string()])
        .arg(std::env::current_exe()?)
        .args(["child", &serde_json::to_string(job)?])
        // The setting of `coronetd`. Returning memory to the kernel causes page faults later, which
        // cost 10 % of the CPU time in runs this short.
        .env("MIMALLOC_PURGE_DELAY", "-1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    // The output fits into the pipe, so the child does not block before it exits.
    let deadline = Instant::now() + limit;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() > deadline {
            child.kill()?;
            child.wait()?;
            return Err(format!(
                "killed after {:.0} s without a result: use an idle host",
                limit.as_secs_f64()
            )
            .into());
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let mut row = String::new();
    if let Some(mut output) = child.stdout.take() {
        output.read_to_string(&mut row)?;
    }
    if !status.success() {
        return Err(format!("the child process failed: {status}; see its stderr").into());
    }
    Ok(serde_json::from_str(&row)?)
}

pub fn list_workloads() -> Vec<Workload> {
    Workload::value_variants().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Latency;
    use crate::usage::Usage;

    fn build_outcome(subject: &str, operations: u64, p999: f64) -> Outcome {
        let reads = Latency { p999, ..Latency::default() };
        let run = Usage { seconds: 1.0, ..Usage::default() };
        let subject = subject.to_owned();
        Outcome { subject, operations, reads, run, ..Outcome::default() }
    }

    #[test]
    fn median_round_lists_all_rounds() {
        let rounds = || {
            let coronet =
                [(30, 7.0), (10, 9.0), (20, 8.0)].map(|(n, us)| build_outcome("coronet", n, us));
            let fio = [(5, 1.0), (6, 2.0)].map(|(n, us)| build_outcome("fio", n, us));
            coronet.into_iter().chain(fio).collect::<Vec<_>>()
        };
        let kept = select_medians(Workload::ColdRead32, rounds());
        assert_eq!(kept.iter().map(|row| row.operations).collect::<Vec<_>>(), [20, 5]);
        assert_eq!(kept[0].notes, ["rounds in turn, operations/s: 30, 10, 20"]);
        let kept = select_medians(Workload::ReadWhileWriting, rounds());
        assert_eq!(kept.iter().map(|row| row.reads.p999).collect::<Vec<_>>(), [8.0, 1.0]);
        assert_eq!(kept[1].notes, ["rounds in turn, p99.9 of reads, us: 1, 2"]);
        let once = select_medians(Workload::MultiGet32, vec![build_outcome("coronet", 3, 1.0)]);
        assert!(once[0].notes.is_empty());
    }
}
