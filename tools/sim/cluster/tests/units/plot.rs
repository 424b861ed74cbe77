use coronet_sim_cluster::checkers::plot::*;
use coronet_sim_cluster::checkers::staleness::Setting;
use coronet_sim_cluster::checkers::staleness::Staleness;

#[test]
fn each_setting_with_enough_reads_is_a_point() {
    let mut seen = Staleness::default();
    for (class, stale) in [(0, 10), (5, 0)] {
        let setting = Setting { n: 3, r: 1, w: 1, delay: 2_000, late: 0, class };
        (0..40).for_each(|read| seen.add(setting, read < stale, 0));
    }
    let rare = Setting { n: 3, r: 2, w: 1, delay: 300, late: 0, class: 1 };
    seen.add(rare, true, 0);
    let picture = render_svg(&seen, 40).unwrap_or_default();
    assert_eq!(picture.matches("<circle").count(), 2, "{picture}");
    assert!(picture.contains("25.00% of 40 stale"), "{picture}");
    assert!(picture.contains(r#"cy="580.0""#), "none stale: at the bottom; {picture}");
    assert_eq!(render_svg(&seen, 41), None);
}
