use coronet_sim_cluster::checkers::staleness::*;

#[test]
fn table_omits_settings_with_few_reads() {
    let mut seen = Staleness::default();
    let setting = Setting { n: 3, r: 1, w: 1, delay: 300, late: 0, class: 1 };
    (0..10).for_each(|read| seen.add(setting, read < 4, 250_000));
    let mut twice = seen.clone();
    twice.merge(&seen);
    assert_eq!(twice.0[&setting], Count { reads: 20, stale: 8, expected: 5_000_000 });
    assert!(twice.format_table(20)[1].contains("40.00%    25.00%"), "{:?}", twice.format_table(20));
    assert!(twice.format_table(21).is_empty());
}

#[test]
fn divergence_beyond_chance_is_reported_in_both_directions() {
    let setting = Setting { n: 3, r: 1, w: 2, delay: 2_000, late: 150_000, class: 4 };
    let seen = |stale: u64, expected: u64| {
        let mut seen = Staleness::default();
        (0..1_000).for_each(|read| seen.add(setting, read < stale, expected));
        seen.find_divergence()
    };
    assert_eq!(seen(0, 0), None);
    assert_eq!(seen(5, 0), None);
    assert!(seen(15, 0).is_some(), "1.5 % stale where none was expected");
    assert_eq!(seen(110, 100_000), None);
    assert!(seen(200, 100_000).is_some());
    assert!(seen(10, 100_000).is_some());
}

#[test]
fn delay_beyond_last_bound_has_no_class() {
    assert_eq!(Staleness::classify_delay(0), Some(0));
    assert_eq!(Staleness::classify_delay(101), Some(1));
    assert_eq!(Staleness::classify_delay(100_001), None);
}
