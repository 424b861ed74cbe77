//! Replaces lost connections on a separate thread, so that dialing does not disturb the
//! measurement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use super::driver::Driver;
use super::stream::Stream;

const REDIAL_INTERVAL: Duration = Duration::from_millis(200);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

pub struct DialedConnection {
    /// Number of the connection among those of all processes.
    pub number: usize,
    pub node: usize,
    pub stream: Stream,
}

/// Connects to another node while the preferred node of a connection is down, and to the preferred
/// node once it is back. Dropping the dialer ends its thread.
pub struct Dialer {
    lost: Sender<usize>,
    dialed: Receiver<DialedConnection>,
}

impl Dialer {
    pub fn start<D: Driver>(driver: D) -> Dialer {
        let (lost, requests) = channel();
        let (results, dialed) = channel();
        std::thread::spawn(move || redial_connections(&driver, &requests, &results));
        Dialer { lost, dialed }
    }

    pub fn request_replacement(&self, number: usize) {
        // Sending cannot fail: the dialing thread runs until this sender is dropped.
        let _ = self.lost.send(number);
    }

    pub fn next_dialed(&self) -> Option<DialedConnection> {
        self.dialed.try_recv().ok()
    }
}

fn redial_connections<D: Driver>(
    driver: &D,
    requests: &Receiver<usize>,
    results: &Sender<DialedConnection>,
) {
    let nodes = driver.nodes().len();
    // Connections without their preferred node, and whether another node serves them.
    let mut displaced: BTreeMap<usize, bool> = BTreeMap::new();
    loop {
        let timeout = if displaced.is_empty() { Duration::MAX } else { REDIAL_INTERVAL };
        let first = match requests.recv_timeout(timeout) {
            Err(RecvTimeoutError::Disconnected) => return,
            received => received.ok(),
        };
        displaced
            .extend(first.into_iter().chain(requests.try_iter()).map(|number| (number, false)));
        let mut down = BTreeSet::new();
        displaced.retain(|&number, is_served| {
            let preferred = driver.preferred_node(number);
            let turn = number / driver.cores();
            let others =
                (1..nodes).map(|step| (preferred + 1 + (turn + step) % (nodes - 1)) % nodes);
            for node in
                [preferred].into_iter().chain(others).take(if *is_served { 1 } else { nodes })
            {
                if !down.contains(&node)
                    && let Ok(stream) = driver.connect(number, node, DIAL_TIMEOUT)
                {
                    *is_served = results.send(DialedConnection { number, node, stream }).is_ok();
                    return node != preferred;
                }
                down.insert(node);
            }
            true
        });
    }
}
