//! An operator who now and then does the wrong thing, while clients write, delete and read.
//!
//! A run grows a cluster to 3, 6 or 9 nodes in three racks (`site`), and makes two `mistakes`, some
//! in the middle of a change. After each, the operator follows the `manual`. Checked:
//!
//! * No node gives a wrong answer, and no write is lost that a disk still has (`ledger`).
//! * A refused command never takes effect, and one in doubt is shown.
//! * The manual leads back to a cluster that can change, with a new log only if two racks are lost.

mod ledger;
mod manual;
mod mistakes;
mod site;

use coronet_probe::Bug;

use super::Report;
use mistakes::MISTAKES;
use site::Site;

/// `Err`: a violation that ends the run.
type Outcome<T = ()> = Result<T, String>;

/// Consecutive seeds begin with each mistake in turn; this is their number.
pub const MISTAKE_KINDS: u64 = MISTAKES.len() as u64;

/// Runs a seed. The report counts mistakes as faults.
pub fn run(seed: u64, bug: Option<Bug>) -> Report {
    let mut site = Site::new(seed, bug);
    let chosen = [seed % MISTAKE_KINDS, site.world.rng.below(MISTAKE_KINDS)];
    let mut made = Vec::new();
    let outcome = manual::grow_cluster(&mut site).and_then(|()| {
        site.ledger.start_clients();
        for (name, make) in chosen.map(|at| MISTAKES[at as usize]) {
            site.pause(500..2_000);
            made.push(name);
            make(&mut site)?;
            manual::restore_order(&mut site)?;
            site.world.sim.block_on(site.ledger.check_all_keys())?;
        }
        manual::complete_a_change(&mut site)?;
        site.world.sim.block_on(site.ledger.check_all_keys())
    });
    let mut report = site.world.build_report();
    report.setting = format!(
        "{} nodes, {} initial; {}",
        site.hosts().len(),
        site.initial_nodes,
        made.join(", ")
    );
    report.faults = made.len() as u64;
    report.violations.extend(outcome.err());
    report
}
