use coronet_lsm::env::Nanos;
use coronet_sim_cluster::cluster::conditions::crowds::*;

fn build_calls(calls: &[(bool, u64, u64, u64)]) -> Vec<Call> {
    let build = |&(is_write, start, end, number)| Call {
        key: Key::Page,
        is_write,
        start: Nanos(start),
        end: Nanos(end),
        number,
    };
    calls.iter().map(build).collect()
}

#[test]
fn read_must_see_the_last_acknowledged_write_and_may_see_one_in_doubt() {
    for (number, is_wrong) in [(0, true), (1, true), (2, false), (3, false), (4, true)] {
        let writes = [(true, 1, 2, 1), (true, 3, 4, 2), (true, 3, u64::MAX, 3)];
        let calls = build_calls(&[&writes[..], &[(false, 5, 6, number)]].concat());
        assert_eq!(
            [check_count(&calls), check_pages(&calls)].map(|it| it.is_some()),
            [is_wrong; 2]
        );
    }
}

#[test]
fn tickets_are_unique_and_ascend() {
    let is_wrong = |second| check_order(&build_calls(&[(true, 1, 4, 2), second])).is_some();
    assert_eq!(
        [(true, 2, 3, 1), (true, 2, 3, 2), (true, 5, 6, 1)].map(is_wrong),
        [false, true, true]
    );
}
