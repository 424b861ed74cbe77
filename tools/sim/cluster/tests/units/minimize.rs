use coronet_lsm::env::Nanos;
use coronet_sim_cluster::cluster::Options;
use coronet_sim_cluster::cluster::Report;
use coronet_sim_cluster::cluster::minimize::*;
use coronet_sim_cluster::cluster::operations::Operation;
use coronet_sim_cluster::cluster::operations::StepId;
use coronet_sim_cluster::cluster::operations::StepSelection;
use std::collections::BTreeSet;

/// Ten steps of each of three clients, unless deselected; the key is the step's number.
fn list_operations(options: &Options) -> Vec<Operation> {
    let all = (1..=10).flat_map(|step| (1..=3).map(move |client| (client, step)));
    let begins = |step: StepId| Nanos(step.0 + step.1 * 1_000);
    let operation = |step: StepId| Operation { key: step.1 as usize, step, at: begins(step) };
    all.filter(|step| is_selected(options, step)).map(operation).collect()
}

fn is_selected(options: &Options, step: &StepId) -> bool {
    options.operations.as_ref().is_none_or(|selection| selection.0.contains_key(step))
}

fn is_failing(options: &Options) -> bool {
    options.fault_ids.as_ref().is_none_or(|ids| ids.contains(&3) && ids.contains(&17))
        && is_selected(options, &(2, 7))
        && is_selected(options, &(3, 1))
        && options.millis.is_none_or(|millis| millis > 6_000)
}

fn build_report(options: &Options, fails: bool) -> Report {
    Report {
        fault_ids: options.fault_ids.clone().unwrap_or_default().into_iter().collect(),
        violations: if fails { vec!["sim/01: lost: write 7 is gone".to_owned()] } else { vec![] },
        operations: list_operations(options),
        millis: options.millis.unwrap_or(30_000),
        ..Report::default()
    }
}

#[test]
fn only_necessary_faults_and_operations_remain() {
    let whole = Options { fault_ids: Some((0..40).collect()), ..Options::default() };
    let first = build_report(&whole, true);
    let found =
        minimize_run(&whole, first, 1_000, |options| build_report(options, is_failing(options)));
    assert_eq!(found.options.fault_ids, Some(BTreeSet::from([3, 17])));
    let left = [((2, 7), Some(Nanos(7_002))), ((3, 1), Some(Nanos(1_003)))];
    assert_eq!(found.options.operations, Some(StepSelection(left.into())));
    let millis = found.options.millis.unwrap_or(0);
    assert!((6_001..6_200).contains(&millis), "{millis}");
    assert!(found.runs < 150, "{} runs", found.runs);
}

#[test]
fn different_violation_is_ignored_and_runs_are_bounded() {
    let whole = Options::default();
    let first = build_report(&whole, true);
    let mut runs = 0;
    let other = |options: &Options| {
        runs += 1;
        let violations = vec!["sim/01: phantom: value 7 was never written".to_owned()];
        Report { violations, ..build_report(options, false) }
    };
    let found = minimize_run(&whole, first, 5, other);
    assert_eq!(found.options.millis, Some(30_000));
    assert_eq!(found.runs, runs);
    assert!(runs <= 5);
}

#[test]
fn violation_kind_ignores_keys_and_numbers() {
    let one = classify_violation("sim/01: lost: acknowledged write 12 is gone (shown: {3})");
    assert_eq!(one, classify_violation("sim/07: lost: acknowledged write 99 is gone (shown: {})"));
    assert_ne!(one, classify_violation("sim/07: resurrected: 3 was deleted by acknowledged 9"));
}
