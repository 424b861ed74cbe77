//! The environment of one simulated core.

use std::rc::Rc;

use super::stepped::MessageQueue;
use coronet_lsm::env::Env;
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
    shell: Shell,
}

#[derive(Clone)]
enum Shell {
    Network(Rc<NodeTransport>),
    Stepped(Rc<MessageQueue>),
}

impl SimNodeEnv {
    pub fn new(env: SimEnv, core: CoreId, network: Rc<NodeTransport>) -> Self {
        let env = match network.build_meter(core) {
            Some(meter) => env.with_meter(meter),
            None => env,
        };
        SimNodeEnv { env, core, shell: Shell::Network(network) }
    }

    /// A core of a [stepped](crate::stepped) node.
    pub fn stepped(env: SimEnv, core: CoreId, messages: Rc<MessageQueue>) -> Self {
        SimNodeEnv { env, core, shell: Shell::Stepped(messages) }
    }

    /// For work on a data directory while no node runs. With a [`SimEnv`], the engine would be
    /// compiled a second time.
    pub fn offline(env: &SimEnv) -> Self {
        SimNodeEnv::stepped(env.clone(), CoreId(0), Rc::default())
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
        match &self.shell {
            Shell::Network(network) => network.send_to_core(self.core, to, message),
            Shell::Stepped(messages) => messages.borrow_mut().push_back((to, message)),
        }
    }

    fn transit_bytes(&self, core: CoreId) -> usize {
        let Shell::Stepped(messages) = &self.shell else { return 0 };
        let messages = messages.borrow();
        messages.iter().filter(|(to, _)| *to == core).map(|(_, it)| it.count_transit_bytes()).sum()
    }

    fn output_ready(&self) {
        if let Shell::Network(network) = &self.shell {
            network.schedule_pump(network.find_executor(self.core));
        }
    }

    fn dial(&self, dial_id: u64, address: &str) {
        let (Shell::Network(network), Ok(address)) = (&self.shell, address.parse()) else {
            unreachable!("cannot dial {address}: use a network, an IP address and a port")
        };
        network.dial(Dial { core: network.find_executor(self.core), id: dial_id }, address);
    }

    /// In a stepped node the thread of core 0 is always busy, and the others a quarter of the time.
    fn cpu_micros(&self) -> Option<u64> {
        let Shell::Stepped(_) = self.shell else { return None };
        Some(self.now().0 / if self.core == CoreId(0) { 1000 } else { 4000 })
    }

    fn release(&self) -> Release {
        match &self.shell {
            Shell::Network(network) => network.release(),
            Shell::Stepped(_) => Release::this(),
        }
    }

    fn log(&self, line: &str) {
        match &self.shell {
            Shell::Network(network) => network.log(self.core, line),
            Shell::Stepped(_) => eprintln!("{line}"),
        }
    }
}
