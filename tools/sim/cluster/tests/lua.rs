//! The Lua scripts of Redis clients.
//! `CORONET_SIM_SEED=7` or `0..1000` selects the seeds of the random runs.

use coronet_sim_cluster::cluster::conditions::run_scripts;

use crate::parallel::map_seeds;

#[test]
#[ignore = "simulates many histories"]
fn scripts_get_one_order() {
    let reports = map_seeds(0..16, |seed| {
        let (report, scripts) = run_scripts(seed, None);
        for violation in &report.violations {
            println!("seed {seed} FAILED: {}: {violation}", report.setting);
        }
        [report.acknowledged, scripts, report.reads, report.faults, report.violations.len() as u64]
    });
    let [writes, scripts, reads, faults, violations] =
        [0, 1, 2, 3, 4].map(|at| reports.iter().map(|report| report[at]).sum::<u64>());
    let seeds = reports.len();
    println!(
        "{seeds} seeds, {writes} writes, {scripts} applied scripts, {reads} reads, {faults} faults"
    );
    assert_eq!(violations, 0);
    assert!(scripts > writes / 8);
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "searches seeds for seeded bugs"]
fn scripts_find_seeded_bugs() {
    use coronet_probe::Bug;

    for (bug, first) in [(Bug::StoppedScriptWrites, 0), (Bug::ScriptRunsTwice, 9)] {
        let run = |seed, bug| run_scripts(seed, bug).0;
        crate::support::search_bug(bug, "not linearizable", (first..300).chain(0..first), run);
    }
}
