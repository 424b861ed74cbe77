//! Waits until a node knows its address and how it enters its cluster, and keeps looking if it
//! starts without a final answer.
//!
//! The cores take address and view only at their start. A node that learns better therefore stops
//! them and executes itself again, so that there is one way into a cluster.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::join::{self, Entry};
use super::own_address::{OwnAddress, find_own_address};
use super::signals::HANDLED_SIGNALS;
use super::{DaemonError, security};
use crate::config::{Config, PeerAddress};
use crate::rt::{log_line, reopen_log};

const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

const NO_ADDRESS: &str = "waiting until a node in cluster.initial_nodes or cluster.join resolves and \
    has a route, which shows this node its own address; check the network, or set \
    cluster.advertise_address";
const NO_ENTRY: &str = "waiting until a name in cluster.initial_nodes leads to this node";

/// What a node starts with.
pub(super) struct Start {
    /// The settings, with the address that the node advertises.
    pub config: Config,
    pub entry: Entry,
    is_address_certain: bool,
}

impl Start {
    /// Otherwise [`Search::wait_for_better_start`] must run beside the cores.
    pub(super) fn is_final(&self) -> bool {
        self.is_address_certain && !matches!(self.entry, Entry::Founding)
    }
}

pub(super) enum SearchError {
    /// The cause may pass; the text says what the node waits for.
    Waiting(String),
    Failed(DaemonError),
}

impl<E: Into<DaemonError>> From<E> for SearchError {
    fn from(error: E) -> Self {
        SearchError::Failed(error.into())
    }
}

/// Logs a text once, until it changes.
#[derive(Default)]
struct Notice(String);

impl Notice {
    fn log(&mut self, text: String) {
        if text != self.0 && !text.is_empty() {
            log_line(format!("coronetd: {text}"));
        }
        self.0 = text;
    }
}

pub(super) struct Search {
    settings: Config,
    dir: PathBuf,
    names: Notice,
    cause: Notice,
}

impl Search {
    pub(super) fn new(settings: Config, dir: PathBuf) -> Self {
        Search { settings, dir, names: Notice::default(), cause: Notice::default() }
    }

    /// Returns `None` if a signal ends the wait. A wait leaves its handlers in `signals`.
    ///
    /// Call it before the ports are bound: listed nodes that start together would wait for each other.
    pub(super) fn wait_for_start(
        &mut self,
        signals: &mut Option<Signals>,
    ) -> Result<Option<Start>, DaemonError> {
        loop {
            let cause = match self.find_start() {
                Ok(start) => return Ok(Some(start)),
                Err(SearchError::Failed(error)) => return Err(error),
                Err(SearchError::Waiting(cause)) => cause,
            };
            let signals = match signals {
                Some(signals) => signals,
                None => {
                    signals.insert(Signals::new(HANDLED_SIGNALS).map_err(DaemonError::Signals)?)
                }
            };
            self.cause.log(cause);
            thread::sleep(SEARCH_INTERVAL);
            for signal in signals.pending() {
                match signal {
                    SIGHUP => reopen_log(),
                    SIGTERM | SIGINT => return Ok(None),
                    _ => {}
                }
            }
        }
    }

    /// Returns whether the node, which advertises `address`, must start again.
    pub(super) fn wait_for_better_start(mut self, address: &PeerAddress) -> bool {
        loop {
            thread::sleep(SEARCH_INTERVAL);
            let start = match self.find_start() {
                Ok(start) => start,
                Err(SearchError::Waiting(cause)) => {
                    self.cause.log(cause);
                    continue;
                }
                Err(SearchError::Failed(error)) => {
                    self.cause.log(error.to_string());
                    continue;
                }
            };
            let found = start.config.cluster.advertised_address(&start.config);
            let news = match &start.entry {
                Entry::Joining(view) => format!("{} is a member of the cluster", view.contact),
                _ if start.is_address_certain && found != *address => {
                    format!("the address of this node is {found}, not {address}")
                }
                _ if start.is_final() => return false,
                _ => continue,
            };
            log_line(format!("coronetd: {news}; starting again"));
            return true;
        }
    }

    fn find_start(&mut self) -> Result<Start, SearchError> {
        let stored = join::read_stored_address(&self.settings, &self.dir);
        let OwnAddress { address, is_certain, unresolved } =
            find_own_address(&self.settings, stored.as_ref());
        self.names.log(describe_names(&unresolved, address.as_ref().filter(|_| !is_certain)));
        let address = address.ok_or_else(|| SearchError::Waiting(NO_ADDRESS.to_owned()))?;
        let mut config = self.settings.clone();
        if config.cluster.is_clustered() {
            config.cluster.advertise_address = Some(address);
        }
        if !is_certain {
            // The right address would pass these checks, whose failure ends a node for good.
            if let Err(DaemonError::Tls(error)) = security::check_files(&config) {
                return Err(SearchError::Waiting(format!("waiting for its address: {error}")));
            }
            if join::is_standalone(&self.dir) {
                return Err(SearchError::Waiting(NO_ENTRY.to_owned()));
            }
        }
        let entry = join::find_entry(&config, &self.dir)?;
        Ok(Start { config, entry, is_address_certain: is_certain })
    }
}

fn describe_names(unresolved: &[String], interim: Option<&PeerAddress>) -> String {
    if unresolved.is_empty() {
        return String::new();
    }
    let names = unresolved.join(", ");
    let interim = interim.map(|it| format!(", and advertising {it} meanwhile")).unwrap_or_default();
    format!("cannot resolve {names}; looking again every second{interim}; check the name server")
}
