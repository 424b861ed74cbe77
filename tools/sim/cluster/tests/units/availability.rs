use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_probe::Mark;
use coronet_sim_cluster::cluster::availability::*;
use std::time::Duration;

const SECOND: u64 = 1_000_000_000;

fn is_reported(disturbances: &Disturbances, ending: Ending, at: u64, millis: u64) -> bool {
    let since = Nanos(at * SECOND);
    let request = MajorityRequest { what: "read", coordinator: Some(0), since };
    let now = since.after(Duration::from_millis(millis));
    disturbances.find_violation(&request, ending, now, 3).is_some()
}

#[test]
fn failure_or_delay_is_reported_while_a_majority_is_healthy() {
    let mut disturbances = Disturbances::default();
    let refused = Ending::Refused(ErrorCode::DeadlineExceeded);
    assert!(!is_reported(&disturbances, Ending::Success, 1, 100));
    assert!(is_reported(&disturbances, Ending::Success, 1, 2_500));
    assert!(is_reported(&disturbances, refused, 1, 100));
    assert!(!is_reported(&disturbances, Ending::Refused(ErrorCode::InvalidArgument), 1, 100));
    assert!(!is_reported(&disturbances, Ending::NoResponse, 1, 100), "the client was impatient");
    assert!(is_reported(&disturbances, Ending::NoResponse, 1, 2_500));
    disturbances.begin(FaultScope::Host(1), Nanos(0), Some(Nanos(9 * SECOND)));
    assert!(is_reported(&disturbances, refused, 1, 100), "two of three replicas are left");
    disturbances.begin(FaultScope::Host(2), Nanos(5 * SECOND), None);
    assert!(is_reported(&disturbances, refused, 1, 100), "the second fault begins later");
    assert!(!is_reported(&disturbances, refused, 6, 100));
    disturbances.end(FaultScope::Host(2), Nanos(6 * SECOND));
    assert!(!is_reported(&disturbances, refused, 7, 100), "it recovers");
    assert!(is_reported(&disturbances, refused, 20, 100));
}

#[cfg(debug_assertions)]
#[test]
fn full_wal_excuses_only_the_refusals_of_its_time() {
    let _watch = coronet_probe::Watch::start(None);
    let (mut disturbances, busy) = (Disturbances::default(), Ending::Refused(ErrorCode::Busy));
    assert!(is_reported(&disturbances, busy, 1, 1));
    coronet_probe::mark(Mark::WalOutrun);
    disturbances.notice_wal_refusals(Nanos(SECOND));
    assert_eq!([1, 2].map(|at| is_reported(&disturbances, busy, at, 1)), [false, true]);
}

#[test]
fn disturbed_coordinator_or_network_excuses_a_failure() {
    for scope in [FaultScope::Host(0), FaultScope::Network] {
        let mut disturbances = Disturbances::default();
        disturbances.begin(scope, Nanos(0), None);
        assert!(!is_reported(&disturbances, Ending::NoResponse, 1, 5_000), "{scope:?}");
    }
}
