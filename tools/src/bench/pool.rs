//! The connections of one generator, and their replacement after failures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mio::{Interest, Poll, Token};

use super::connection::{Connection, Request};
use super::dialer::{DialedConnection, Dialer};
use super::driver::{BenchError, Driver};
use super::generator::Setup;
use super::phase::Event;

/// A phase reports its first 200 events and drops the rest.
const MAX_EVENTS_PER_PHASE: usize = 200;

pub struct Pool<D: Driver> {
    pub poll: Poll,
    pub connections: Vec<Connection<D>>,
    pub events: Vec<Event>,
    /// Number of the first connection among those of all processes.
    first_number: usize,
    nodes: Vec<String>,
    lost_nodes: BTreeSet<usize>,
    dialer: Dialer,
    /// New sockets that wait until the requests on the old ones have completed.
    replacements: BTreeMap<usize, DialedConnection>,
}

impl<D: Driver> Pool<D> {
    pub fn open(driver: &D, setup: &Setup) -> Result<Self, BenchError> {
        let numbers = setup.part.range(setup.connections as u64);
        let mut pool = Pool {
            poll: Poll::new().map_err(|e| BenchError::io("creating the poller", e))?,
            connections: Vec::new(),
            events: Vec::new(),
            first_number: numbers.start as usize,
            nodes: driver.nodes(),
            lost_nodes: BTreeSet::new(),
            dialer: Dialer::start(driver.clone()),
            replacements: BTreeMap::new(),
        };
        for (index, number) in numbers.map(|number| number as usize).enumerate() {
            let node = driver.preferred_node(number);
            pool.connections.push(Connection::new(node, number % driver.cores(), setup.depth));
            match driver.connect(number, node, setup.timeout) {
                Ok(stream) => pool.attach_stream(DialedConnection { number, node, stream })?,
                // The cluster may not have noticed yet that the node is down.
                Err(BenchError::Connect { source, .. })
                    if pool.nodes.len() > 1
                        && source.kind() == std::io::ErrorKind::ConnectionRefused =>
                {
                    pool.close(index, "connection-refused", Duration::ZERO);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(pool)
    }

    #[inline]
    pub fn has_room(&self, index: usize) -> bool {
        self.connections[index].has_room()
    }

    #[inline]
    pub fn core_of(&self, index: usize) -> usize {
        self.connections[index].core
    }

    /// Closes a connection, requests a replacement and returns the requests that were in flight.
    pub fn close(&mut self, index: usize, reason: &str, at: Duration) -> Vec<Request> {
        let node = self.connections[index].node;
        if self.lost_nodes.insert(node) {
            self.record_event(node, reason, at);
        }
        self.dialer.request_replacement(self.first_number + index);
        self.connections[index].close()
    }

    /// Attaches the sockets that the dialer has opened.
    pub fn adopt_replacements(&mut self, at: Duration) -> Result<(), BenchError> {
        while let Some(dialed) = self.dialer.next_dialed() {
            if self.lost_nodes.remove(&dialed.node) {
                self.record_event(dialed.node, "reconnected", at);
            }
            self.replacements.insert(dialed.number - self.first_number, dialed);
        }
        for (index, dialed) in std::mem::take(&mut self.replacements) {
            if self.connections[index].oldest_request().is_none() {
                self.attach_stream(dialed)?;
            } else {
                self.connections[index].can_accept_requests = false;
                self.replacements.insert(index, dialed);
            }
        }
        Ok(())
    }

    fn attach_stream(
        &mut self,
        DialedConnection { number, node, stream }: DialedConnection,
    ) -> Result<(), BenchError> {
        let index = number - self.first_number;
        let failed = |e| BenchError::io("preparing a connection", e);
        let mut stream = stream.into_nonblocking().map_err(failed)?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll
            .registry()
            .register(&mut stream.socket, Token(index), interest)
            .map_err(failed)?;
        self.connections[index].attach_stream(stream, node);
        Ok(())
    }

    fn record_event(&mut self, node: usize, what: &str, at: Duration) {
        if self.events.len() < MAX_EVENTS_PER_PHASE {
            let node = self.nodes[node].clone();
            self.events.push(Event { at: at.as_secs_f64(), node, what: what.to_owned() });
        }
    }
}
