//! The environment of one simulated core.

use std::rc::Rc;

use coronet_ring::upgrade::Release;
use coronet_server::node::{CoreId, CoreMessage, NodeEnv};
use coronet_sim::SimEnv;

use super::node_transport::NodeTransport;
use super::peers::Dial;

/// One core of one process. Disk, clock and tasks are the simulator's; messages to the node's other
/// cores take time.
#[derive(Clone)]
pub struct SimNodeEnv {
    env: SimEnv,
    core: CoreId,
    network: Rc<NodeTransport>,
}

impl SimNodeEnv {
    pub fn new(env: SimEnv, core: CoreId, network: Rc<NodeTransport>) -> Self {
        let env = match network.build_meter(core) {
            Some(meter) => env.with_meter(meter),
            None => env,
        };
        SimNodeEnv { env, core, network }
    }
}

coronet_sim::delegate_env!(SimNodeEnv, env);

impl NodeEnv for SimNodeEnv {
    fn core(&self) -> CoreId {
        self.core
    }

    // `perf/counts` excludes this function by its name.
    #[inline(never)]
    fn send(&self, to: CoreId, message: CoreMessage) {
        self.network.send_to_core(self.core, to, message);
    }

    fn output_ready(&self) {
        self.network.schedule_pump(self.network.find_executor(self.core));
    }

    fn dial(&self, dial_id: u64, address: &str) {
        let Ok(address) = address.parse() else {
            unreachable!("cannot resolve {address} in a simulation: use an IP address and a port")
        };
        let core = self.network.find_executor(self.core);
        self.network.dial(Dial { core, id: dial_id }, address);
    }

    fn release(&self) -> Release {
        self.network.release()
    }

    fn log(&self, line: &str) {
        self.network.log(self.core, line);
    }
}
