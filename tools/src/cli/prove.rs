//! `coronet prove`: shows the plan, asks, and prints the results.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::confirm::require_consent;
use super::{EXIT_ON_CLOSED_OUTPUT, print};
use crate::common::exit::{CliError, Exit};
use crate::prove::{Plan, ProveArgs, execute_plan};

/// `matches`: those of the whole command line.
pub(super) fn prove_cluster(args: &ProveArgs, matches: &ArgMatches) -> Result<(), CliError> {
    if matches.value_source("in_keyspace") == Some(ValueSource::CommandLine) {
        return Err(CliError::usage("prove creates a keyspace of its own: omit --keyspace"));
    }
    // A closed output must not pass for a proof.
    EXIT_ON_CLOSED_OUTPUT.get_or_init(|| Exit::Failed as u8);
    let plan = Plan::prepare(matches.get_one("addr").map_or("", String::as_str), args)?;
    print(plan.format_text().as_bytes())?;
    plan.check_room()?;
    let harm = "this loads the cluster to its limit, which slows down all other clients";
    require_consent(harm, "Start?", args.yes)?;
    let (summary, verdict) = execute_plan(&plan);
    verdict.and(print(summary.as_bytes()))
}
