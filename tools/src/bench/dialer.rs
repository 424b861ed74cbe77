//! Replaces lost connections on a thread of its own, so that the others are measured undisturbed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use super::driver::Driver;

/// Pause between attempts to reach a node.
const REDIAL_INTERVAL: Duration = Duration::from_millis(200);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

pub struct DialedConnection {
    /// Number of the connection among those of all processes.
    pub number: usize,
    pub node: usize,
    pub stream: TcpStream,
}

/// Connects to another node while the home of a connection is down, and to its home again when
/// that is back. The thread ends with this handle.
pub struct Dialer {
    lost: Sender<usize>,
    dialed: Receiver<DialedConnection>,
}

impl Dialer {
    pub fn start<D: Driver>(driver: D) -> Dialer {
        let (lost, requests) = channel();
        let (results, dialed) = channel();
        std::thread::spawn(move || serve(&driver, &requests, &results));
        Dialer { lost, dialed }
    }

    pub fn replace(&self, number: usize) {
        // The thread outlives the sender.
        let _ = self.lost.send(number);
    }

    pub fn next_dialed(&self) -> Option<DialedConnection> {
        self.dialed.try_recv().ok()
    }
}

fn serve<D: Driver>(driver: &D, requests: &Receiver<usize>, results: &Sender<DialedConnection>) {
    let nodes = driver.nodes().len();
    // Connections that are not at their home, and whether another node serves them.
    let mut away: BTreeMap<usize, bool> = BTreeMap::new();
    loop {
        let timeout = if away.is_empty() { Duration::MAX } else { REDIAL_INTERVAL };
        let first = match requests.recv_timeout(timeout) {
            Err(RecvTimeoutError::Disconnected) => return,
            received => received.ok(),
        };
        away.extend(first.into_iter().chain(requests.try_iter()).map(|number| (number, false)));
        let mut down = BTreeSet::new();
        away.retain(|&number, is_served| {
            let home = driver.home(number);
            let turn = number / driver.cores();
            let others = (1..nodes).map(|step| (home + 1 + (turn + step) % (nodes - 1)) % nodes);
            for node in [home].into_iter().chain(others).take(if *is_served { 1 } else { nodes }) {
                if !down.contains(&node)
                    && let Ok(stream) = driver.connect(number, node, DIAL_TIMEOUT)
                {
                    *is_served = results.send(DialedConnection { number, node, stream }).is_ok();
                    return node != home;
                }
                down.insert(node);
            }
            true
        });
    }
}
