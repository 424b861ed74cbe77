use coronet_lsm::env::Nanos;
use coronet_sim_cluster::cluster::operations::*;

#[test]
fn selection_round_trips_as_text() {
    let steps = [(1, 4), (2, 7), (2, 8), (2, 9), (3, 1)];
    let mut chosen = StepSelection(steps.into_iter().map(|step| (step, None)).collect());
    assert_eq!(chosen.to_string(), "1.4,2.7-9,3.1");
    assert_eq!(chosen.to_string().parse(), Ok(chosen.clone()));
    chosen.0.insert((2, 8), Some(Nanos(2_000_000_017)));
    assert_eq!(chosen.to_string(), "1.4,2.7,2.8@2.000000017,2.9,3.1");
    assert_eq!(chosen.to_string().parse(), Ok(chosen));
    assert_eq!("1.1@2.5".parse(), Ok(StepSelection([((1, 1), Some(Nanos(2_500_000_000)))].into())));
    assert_eq!("".parse(), Ok(StepSelection::default()));
    let wrong = ["1", "1.x", "1.2-", "1.1-99999999999", "1.1@", "1.1@x", "1.1@1.0000000001"];
    for wrong in wrong.into_iter().chain(["1.1-2@3", "1.1@99999999999", "1.1@+1"]) {
        assert!(wrong.parse::<StepSelection>().is_err(), "{wrong}");
    }
}
