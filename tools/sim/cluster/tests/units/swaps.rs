use coronet_sim_cluster::checkers::swaps::*;

/// Call, response or 0, from, to.
fn has_order(history: &[[u64; 4]]) -> bool {
    let to_swap = |&[call, ret, from, to]: &[u64; 4]| Swap {
        call,
        ret: (ret > 0).then_some(ret),
        from: Some(from),
        to,
    };
    find_violation(&history.iter().map(to_swap).collect::<Vec<_>>()).is_none()
}

#[test]
fn swaps_form_one_chain_in_real_time() {
    assert!(has_order(&[[1, 9, 7, 8], [2, 3, 0, 7], [4, 5, 7, 7], [6, 7, 8, 8]]));
    assert!(has_order(&[[1, 0, 0, 7], [2, 3, 0, 0], [4, 5, 7, 7], [6, 0, 7, 0], [7, 8, 0, 9]]));
    assert!(!has_order(&[[1, 9, 0, 7], [1, 9, 0, 8]]), "two winners");
    assert!(!has_order(&[[1, 2, 0, 7], [3, 4, 0, 0]]), "a lost write");
    assert!(!has_order(&[[1, 2, 7, 7], [3, 0, 0, 7]]), "a value from the future");
    assert!(!has_order(&[[1, 2, 0, 7], [3, 4, 0, 0], [5, 0, 7, 0]]), "an early deletion");
    assert!(!has_order(&[[1, 0, 0, 7], [2, 3, 7, 0], [4, 5, 7, 7]]), "applied twice");
}
