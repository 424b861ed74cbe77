use coronet_sim_cluster::checkers::session::*;

fn find_missed_writes(
    session: &Session,
    responses: u8,
    shown: &[u64],
    covered: &[u64],
) -> Vec<u64> {
    session
        .find_missed_writes(b"k", responses, 3, |id| shown.contains(&id) || covered.contains(&id))
}

#[test]
fn own_write_must_be_read_if_quorums_overlap() {
    let mut session = Session::default();
    session.record_write(b"k", KnownWrite { id: 1, copies: 2 });
    assert!(find_missed_writes(&session, 2, &[1], &[]).is_empty());
    assert!(find_missed_writes(&session, 2, &[9], &[1]).is_empty(), "a later write replaced it");
    assert!(
        find_missed_writes(&session, 1, &[], &[]).is_empty(),
        "the read may have reached only the third replica"
    );
    assert_eq!(find_missed_writes(&session, 2, &[9], &[]), [1]);
}

#[test]
fn value_read_once_must_stay_visible_to_read_of_all() {
    let mut session = Session::default();
    session.record_write(b"k", KnownWrite { id: 5, copies: 1 });
    assert!(find_missed_writes(&session, 2, &[], &[]).is_empty());
    assert_eq!(find_missed_writes(&session, 3, &[], &[]), [5]);
    session.clear();
    assert!(find_missed_writes(&session, 3, &[], &[]).is_empty());
}

#[test]
fn larger_copy_count_wins() {
    let mut session = Session::default();
    session.record_write(b"k", KnownWrite { id: 5, copies: 3 });
    session.record_write(b"k", KnownWrite { id: 5, copies: 1 });
    assert_eq!(find_missed_writes(&session, 1, &[], &[]), [5]);
}
