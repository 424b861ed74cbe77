//! Connects two nodes.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};

use coronet_lsm::env::Env;
use coronet_server::node::{ConnKind, DIAL_TIMEOUT};

use super::{Endpoint, PeerNetwork, Pipe, PipeEnd};
use crate::node_transport::NodeTransport;
use crate::peers::Dial;

impl PeerNetwork {
    pub(crate) fn dial(
        self: &Rc<Self>,
        from: usize,
        network: &Rc<NodeTransport>,
        dial: Dial,
        address: SocketAddr,
    ) {
        let to = self.hosts.borrow().iter().position(|host| host.address == address);
        let this = Rc::clone(self);
        let caller = Rc::downgrade(network);
        match to {
            Some(to) if self.can_connect(from, to) => {
                let delay = self.draw_delay(from, to) + self.draw_delay(to, from);
                self.env.after(delay, move || this.connect(from, caller, dial, to));
            }
            _ => self.env.after(DIAL_TIMEOUT, move || {
                if let Some(caller) = caller.upgrade() {
                    caller.on_dial_failed(dial);
                }
            }),
        }
    }

    /// A TCP handshake needs both directions.
    fn can_connect(&self, from: usize, to: usize) -> bool {
        let cuts = self.cuts.borrow();
        !cuts.contains(&(from, to)) && !cuts.contains(&(to, from))
    }

    fn connect(self: &Rc<Self>, from: usize, caller: Weak<NodeTransport>, dial: Dial, to: usize) {
        let Some(here) = caller.upgrade() else { return };
        let there = self.hosts.borrow().get(to).and_then(|host| host.network.upgrade());
        let pipe = self.next_pipe.replace(self.next_pipe.get() + 1);
        let near = PipeEnd { pipe, side: 0 };
        let far = near.other();
        let Some(there) = there else { return here.on_dial_failed(dial) };
        let Some(far_conn) = there.connect_node(there.control_executors()[0], ConnKind::Peer, far)
        else {
            return here.on_dial_failed(dial);
        };
        // If the dialing process has died, its peer sees the connection end.
        let Some(near_conn) = here.connect_node(dial.core, ConnKind::Dialed(dial.id), near) else {
            return there.disconnect(far_conn);
        };
        let now = self.env.now();
        let ends = [
            Endpoint { host: from, network: caller, conn: near_conn },
            Endpoint { host: to, network: Rc::downgrade(&there), conn: far_conn },
        ];
        let held = [VecDeque::new(), VecDeque::new()];
        self.pipes.borrow_mut().insert(pipe, Pipe { ends, last_arrival: [now, now], held });
    }
}
