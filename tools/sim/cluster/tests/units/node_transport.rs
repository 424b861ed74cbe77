use coronet_lsm::env::Env;
use coronet_ring::Cycle;
use coronet_ring::Horizon;
use coronet_server::node::CoreId;
use coronet_server::node::CoreMessage;
use coronet_sim::Rng;
use coronet_sim::Sim;
use coronet_sim_cluster::node_transport::*;
use std::time::Duration;

#[test]
fn messages_between_cores_stay_in_order_through_overlapping_stalls() {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    let layout = CoreLayout { data_cores: 2, control_cores: 1, cpu_model: None };
    let transport = NodeTransport::new(env.clone(), Rng::new(1), layout, None);
    let [from, to] = [CoreId(0), CoreId(1)];
    for (cycle, (core, seconds)) in (0..).zip([(to, 10), (to, 2), (from, 20)]) {
        transport.stall_core(core, Duration::from_secs(seconds));
        let horizon = Horizon { cycle: Cycle(cycle), ..Horizon::default() };
        transport.send_to_core(from, to, CoreMessage::Horizon(horizon));
        sim.block_on(env.sleep(Duration::from_secs(1)));
    }
    sim.block_on(env.sleep(Duration::from_secs(30)));
    let cycles = transport.take_undelivered(to).into_iter().map(|message| match message {
        CoreMessage::Horizon(horizon) => horizon.cycle.0,
        _ => u64::MAX,
    });
    assert_eq!(cycles.collect::<Vec<_>>(), [0, 1, 2]);
}
