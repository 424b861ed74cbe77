use coronet_sim_cluster::cluster::cart::*;
use coronet_sim_cluster::cluster::history::parse_write_id;
use std::collections::BTreeSet;

#[test]
fn cart_contains_its_own_and_earlier_items() {
    let cart = encode(7, &BTreeSet::from([2, 5]));
    assert_eq!(decode_items(&cart), BTreeSet::from([2, 5, 7]));
    assert_eq!(parse_write_id(&cart), 7);
}

#[test]
fn item_in_no_sibling_is_missing() {
    let siblings = [encode(3, &BTreeSet::from([1])), encode(4, &BTreeSet::from([2]))];
    assert!(find_missing_items(&[1, 2, 3, 4], &siblings).is_empty());
    assert_eq!(find_missing_items(&[1, 2, 3, 4], &siblings[..1]), [2, 4]);
}
