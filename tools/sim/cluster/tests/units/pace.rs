use coronet_lsm::env::Nanos;
use coronet_sim_cluster::cluster::pace::*;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn quiet_span_stretches_pauses_until_its_end_and_stops_busy_time() {
    let at = |seconds: u32| Nanos(0).after(SECOND * seconds);
    let pace = Pace::default();
    pace.set_quiet_span(at(10), SECOND * 100);
    assert_eq!(pace.stretch_pause(at(10), SECOND, SECOND), MAX_QUIET_PAUSE);
    assert_eq!(pace.stretch_pause(at(108), SECOND, SECOND), SECOND * 3);
    assert_eq!(pace.stretch_pause(at(110), SECOND, SECOND), SECOND);
    assert_eq!(pace.busy_time(at(50)), SECOND * 10);
    pace.set_quiet_span(at(60), Duration::ZERO);
    assert_eq!(pace.busy_time(at(65)), SECOND * 15);
}
