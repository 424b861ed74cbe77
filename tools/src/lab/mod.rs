//! `coronet lab`: compares compaction settings under one workload (`docs/operating/LAB.md`).
//!
//! An `experiment` fixes the data, the requests and their rate; the requests come from a workload
//! of the benchmark or from a [`trace`] (`source`). For each configuration of the `grid` the lab
//! waits until the device is quiet (`machine`), starts an empty `node`, sets the configuration on
//! its keyspace, sends the requests (`sender`) and derives each `metric` from the node's counters
//! (`measure`). The `results` are stored after every run, so the lab resumes where it was
//! interrupted. An `objective` selects one configuration; the `page` shows all beside `theory`.
//!
//! Invariants: every run sends the same requests in the same order. A configuration consists of
//! keyspace settings only, and the lab applies the same list that it prints as a command.

mod args;
mod charts;
mod check;
mod error;
mod experiment;
pub(crate) mod grid;
mod live_data;
mod machine;
mod measure;
mod metric;
mod node;
mod objective;
mod page;
mod results;
mod sender;
mod source;
mod theory;
pub mod trace;

pub use args::LabArgs;
pub use error::LabError;

use std::time::Instant;

use anstream::eprintln;
use args::{LabCommand, RunArgs};
use coronet_text::format_duration;
use experiment::Experiment;
use grid::Configuration;
use machine::Machine;
use measure::Target;
use metric::Metric;
use node::Node;
use page::Report;
use results::{Results, ResultsDir, Run};
use source::Source;

use crate::common::interrupt;
use crate::common::login::Login;

const CONFIRMING_ROUNDS: usize = 3;
/// A grid begins with the default and with leveled compaction, which writes most.
const CONFIGURATIONS_FOR_RATE: usize = 2;
const MAX_RATE_HALVINGS: usize = 3;

/// What a command has to print.
pub struct Verdict {
    pub text: String,
    /// The objective is met, or the prediction holds.
    pub is_positive: bool,
}

/// Only `lab check` connects to `addr`; otherwise `keyspace` is the one in the printed command.
pub fn run(addr: &str, keyspace: &str, args: &LabArgs) -> Result<Verdict, LabError> {
    match &args.command {
        Some(LabCommand::Check(check)) => {
            check::run(Target { addr, login: Login::current(), keyspace }, check)
        }
        None => {
            // Lets the lab stop its node and delete the node's data before it exits.
            interrupt::defer_signals();
            // Ctrl-C also stops the node, which the lab may notice first.
            run_grid(keyspace, &args.run).map_err(|error| {
                if interrupt::is_requested() { LabError::Interrupted } else { error }
            })
        }
    }
}

fn run_grid(keyspace: &str, args: &RunArgs) -> Result<Verdict, LabError> {
    let (experiment, source) = Experiment::plan(&args.load, args.quick)?;
    let lifetime = experiment.lifetime.map(|it| it.real_millis);
    let grid = grid::build_grid(&args.grid, experiment.data_bytes, lifetime, args.quick)?;
    let machine = Machine::describe(&node::find_server()?)?;
    let dir = ResultsDir::lock(&args.out)?;
    let mut results = dir.resume_experiment(experiment, machine, args.load.rate.is_none())?;
    eprintln!("{}", results.experiment);
    let runner = Runner { args, source, dir: &dir };
    let count_missing = |it| usize::from(args.rounds).saturating_sub(results.runs_of(it).count());
    // The best of several runs is probably also a lucky one.
    results.is_unconfirmed |= grid.iter().map(count_missing).sum::<usize>() > 1;
    if args.load.rate.is_none() && results.runs.is_empty() {
        runner.find_rate(&grid, &mut results)?;
    }
    runner.run_missing(&grid, args.rounds.into(), &mut results)?;
    if results.is_unconfirmed
        && let Some(best) =
            args.objective.choose_row(&results.build_rows(&grid), results.experiment.rate)
    {
        eprintln!("confirming the best configuration");
        let best = std::slice::from_ref(best.configuration());
        runner.run_missing(best, CONFIRMING_ROUNDS, &mut results)?;
    }
    results.is_unconfirmed = false;

    let rows = results.build_rows(&grid);
    let choice = args.objective.choose_row(&rows, results.experiment.rate);
    let is_positive = choice.as_ref().is_some_and(|choice| choice.missed.is_empty());
    results.chosen = choice.as_ref().map(|choice| choice.configuration().clone());
    dir.store_results(&results)?;
    let report =
        Report { results: &results, rows: &rows, objective: &args.objective, choice, keyspace };
    let path = dir.store_page(&report.render_html())?;
    let text = format!("{}\npage: {}\n", report.format_text(), path.display());
    Ok(Verdict { text, is_positive })
}

struct Runner<'a> {
    args: &'a RunArgs,
    source: Source,
    dir: &'a ResultsDir,
}

impl Runner<'_> {
    /// Halves the rate until this machine keeps up with the first configurations.
    fn find_rate(&self, grid: &[Configuration], results: &mut Results) -> Result<(), LabError> {
        let mut halvings = 0;
        while let Some(next) =
            grid.get(results.runs.len()).filter(|_| results.runs.len() < CONFIGURATIONS_FOR_RATE)
        {
            let rate = results.experiment.rate;
            eprintln!("[at {rate} requests/s] {}", next.name);
            let run = self.run_configuration(next, &results.experiment)?;
            if run.figures.has_fallen_behind(rate) && halvings < MAX_RATE_HALVINGS && rate > 1 {
                eprintln!("    the node has fallen behind: halving the rate");
                halvings += 1;
                results.experiment.rate /= 2;
                results.runs.clear();
                eprintln!("{}", results.experiment);
            } else {
                results.runs.push(run);
            }
        }
        self.dir.store_results(results)
    }

    fn run_configuration(
        &self,
        configuration: &Configuration,
        experiment: &Experiment,
    ) -> Result<Run, LabError> {
        let was_quiet = machine::wait_until_quiet(&self.args.out);
        let node = Node::start(&self.dir.node_dir(), self.args.port, experiment, configuration)?;
        let target = Target { addr: &node.addr, login: &Login::default(), keyspace: "default" };
        let figures = measure::run(target, Some(configuration), experiment, &self.source)?;
        drop(node);
        eprintln!("    {}", figures.describe(&Metric::HEADLINE));
        Ok(Run { configuration: configuration.clone(), figures, was_quiet })
    }

    /// Rounds alternate between the configurations, so that a disturbance spoils one run of each.
    fn run_missing(
        &self,
        grid: &[Configuration],
        rounds: usize,
        results: &mut Results,
    ) -> Result<(), LabError> {
        let mut missing = Vec::new();
        for round in 0..rounds {
            missing.extend(
                grid.iter().filter(|candidate| results.runs_of(candidate).count() <= round),
            );
        }
        let total = grid.len() * rounds;
        let stored = total - missing.len();
        if stored > 0 {
            eprintln!("{stored} of {total} runs are stored");
        }
        let started = Instant::now();
        for (done, configuration) in missing.iter().enumerate() {
            let mean = started.elapsed().checked_div(done as u32);
            let per_run = mean.unwrap_or_else(|| results.experiment.estimate_duration());
            let left = format_duration(per_run * (missing.len() - done) as u32);
            eprintln!("[{}/{total}, {left} left] {}", stored + done + 1, configuration.name);
            results.runs.push(self.run_configuration(configuration, &results.experiment)?);
            self.dir.store_results(results)?;
        }
        Ok(())
    }
}
