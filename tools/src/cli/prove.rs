//! `coronet prove`: shows the plan, asks, and prints the results.

use super::confirm::require_consent;
use super::{EXIT_ON_CLOSED_OUTPUT, print};
use crate::common::exit::{CliError, Exit};
use crate::prove::model::check_simulator;
use crate::prove::{Plan, ProveArgs, execute_plan};

pub(super) fn prove_cluster(addr: &str, args: &ProveArgs) -> Result<(), CliError> {
    check_simulator()?;
    // A closed output must not pass for a proof.
    EXIT_ON_CLOSED_OUTPUT.get_or_init(|| Exit::Failed as u8);
    let plan = Plan::prepare(addr, args)?;
    print(plan.format_text().as_bytes())?;
    plan.check_room()?;
    let harm = "this loads the cluster to its limit, which slows down all other clients";
    require_consent(harm, "Start?", args.yes)?;
    let (summary, verdict) = execute_plan(&plan);
    verdict.and(print(summary.as_bytes()))
}
