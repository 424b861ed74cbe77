use coronet_sim_cluster::checkers::commands::Command::*;
use coronet_sim_cluster::checkers::commands::Condition::*;
use coronet_sim_cluster::checkers::commands::*;

/// Start, end or 0, command, and result with -1 for no value.
fn has_order(history: &[(u64, u64, Command, i64)]) -> bool {
    let to_call = |&(start, end, command, result): &(u64, u64, Command, i64)| Call {
        command,
        start,
        end: (end > 0).then_some(end),
        result: (end > 0).then_some((result >= 0).then_some(result)),
    };
    find_violation(&history.iter().map(to_call).collect::<Vec<_>>(), 0).is_none()
}

#[test]
fn commands_have_the_results_of_one_order() {
    let increment = Increment(None);
    assert!(has_order(&[(1, 9, increment, 2), (2, 3, increment, 1), (10, 11, Get, 2)]));
    assert!(has_order(&[(1, 0, increment, 0), (2, 3, Get, -1), (4, 5, Get, 1)]));
    assert!(!has_order(&[(1, 9, increment, 1), (2, 3, increment, 1)]), "a number twice");
    assert!(!has_order(&[(1, 0, increment, 0), (2, 3, Get, 2)]), "applied twice");
    let logout = [(1, 2, Set(7, Always, None), 1), (3, 6, Set(8, Present, None), 1)];
    assert!(has_order(&[&logout[..], &[(3, 6, Delete(Present), 1), (7, 8, Get, -1)]].concat()));
    assert!(!has_order(&[&logout[..], &[(3, 6, Delete(Present), 1), (7, 8, Get, 8)]].concat()));
    assert!(has_order(&[(1, 2, AddMember(1), 1), (3, 4, RemoveMember(1), 1), (5, 6, Get, -1)]));
    assert!(!has_order(&[(1, 9, AddMember(1), 1), (2, 3, AddMember(1), 1)]));
}

#[test]
fn lifetime_counts_from_when_its_command_takes_effect() {
    let take = |value, end| (1, end, Set(value, Absent, Some(10)), 1);
    assert!(has_order(&[take(7, 13), take(8, 13)]));
    assert!(!has_order(&[take(7, 13), take(8, 13), take(9, 13)]), "three in two lifetimes");
    assert!(has_order(&[take(7, 2), (11, 11, Get, 7), (12, 12, Get, -1)]));
    assert!(!has_order(&[take(7, 2), (5, 6, Get, -1)]), "expired early");
    assert!(!has_order(&[take(7, 2), (13, 14, Get, 7)]), "expired late");
    assert!(!has_order(&[take(7, 2), (11, 11, Get, -1), (12, 12, Get, 7)]), "came back");
    assert!(has_order(&[take(7, 2), (3, 4, Expire(None), 1), (50, 51, Get, 7)]));
}

#[test]
fn read_can_see_the_old_value_while_a_slow_write_uses_up_its_lifetime() {
    let history = |second, end| {
        let slow = (3, 40, Set(8, Always, Some(10)), 1);
        has_order(&[(1, 2, Set(7, Always, None), 1), slow, second, (end, end, Get, -1)])
    };
    assert!(history((35, 36, Get, 7), 41));
    assert!(!history((8, 9, Get, 7), 12), "expired early");
    assert!(!history((35, 36, Increment(None), 8), 41), "decided before an earlier write");
}
