use coronet_lsm::env::Nanos;
use coronet_sim::Sim;
use coronet_sim_cluster::record::*;

#[test]
fn events_are_recorded_only_on_request() {
    let sim = Sim::new(1);
    for enabled in [true, false] {
        let recorder = Recorder::new(sim.node_env("clock"), enabled);
        recorder.record_message(0, 2, Nanos(5_000_000), b"part");
        recorder.record_instant(EventKind::Fault, Lane::Host(1), || "killed".to_owned());
        let text = format_events(&recorder.events());
        assert_eq!(
            text.contains("Message node-1 -> node-3 part of a frame: 4 bytes"),
            enabled,
            "{text}"
        );
        assert_eq!(text.contains("Fault node-2 killed"), enabled, "{text}");
    }
}
