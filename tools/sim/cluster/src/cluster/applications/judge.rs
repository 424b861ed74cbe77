//! Sends the commands of all applications, records them, and checks each response.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos};
use coronet_sim::SimEnv;

use super::command::{Action, Command, Exchange, Protocol};
use super::connections::Connections;
use super::ledger::{Conditions, Entry, ReadCheck};
use super::service;
use crate::cluster::describe::format_quorum;
use crate::cluster::history::History;
use crate::record::{EventKind, Lane};

struct KeyLedger {
    created: Nanos,
    entries: Vec<Entry>,
    /// Position of the entry of each idempotency key.
    positions: BTreeMap<u64, usize>,
}

pub(super) struct Judge {
    pub env: SimEnv,
    pub is_repaired: Cell<bool>,
    history: Rc<RefCell<History>>,
    ledgers: RefCell<BTreeMap<String, KeyLedger>>,
    last_number: Cell<u64>,
}

impl Judge {
    pub fn new(env: SimEnv, history: Rc<RefCell<History>>) -> Self {
        Judge {
            env,
            is_repaired: Cell::new(false),
            history,
            ledgers: RefCell::default(),
            last_number: Cell::new(0),
        }
    }

    /// A number for a value, a key or an idempotency key.
    pub fn issue_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    /// The keys with plain values.
    pub fn list_keys(&self) -> Vec<String> {
        self.ledgers.borrow().keys().cloned().collect()
    }

    pub fn count_lost_disks(&self, since: Nanos) -> u8 {
        let history = self.history.borrow();
        let lost = history.disk_losses.iter().filter(|at| **at >= since).count();
        (lost + history.corrupt_disks.len()) as u8 // at most 4
    }

    pub fn skew(&self) -> Duration {
        self.history.borrow().clock_errors.skew()
    }

    pub fn replicas(&self) -> u8 {
        self.history.borrow().replicas
    }

    pub fn report(&self, key: &str, what: &str) {
        self.history.borrow_mut().report_violation(key.as_bytes(), what);
    }

    /// Returns `None` if nothing was sent.
    pub async fn send(
        &self,
        lane: Lane,
        connections: &mut Connections,
        command: &Command,
    ) -> Option<Exchange> {
        let position = self.begin_attempt(command);
        let mut exchange = connections.send(command).await;
        exchange.iter_mut().for_each(|exchange| self.record_exchange(lane, exchange));
        if let Some(position) = position
            && let Some(ledger) = self.ledgers.borrow_mut().get_mut(&command.key)
        {
            ledger.entries[position].end_attempt(exchange.as_ref());
        }
        let exchange = exchange?;
        let unserved = service::find_violation(&self.history.borrow(), &exchange);
        if let Some(what) = unserved.map(str::to_owned).or_else(|| self.check_read(&exchange)) {
            let at = exchange.start.0 as f64 / 1e9;
            self.report(&command.key, &format!("{what} (at {at:.6} s {})", describe(&exchange)));
        }
        Some(exchange)
    }

    /// Returns the position of the command's entry. The ledger of a key begins with its first
    /// command, unless the key is a counter.
    fn begin_attempt(&self, command: &Command) -> Option<usize> {
        let now = self.env.now();
        let mut ledgers = self.ledgers.borrow_mut();
        let known_keys = &mut self.history.borrow_mut().other_keys;
        if !known_keys.iter().rev().any(|known| known == command.key.as_bytes()) {
            known_keys.push(command.key.clone().into_bytes());
            if command.action != Action::Increment {
                let ledger =
                    KeyLedger { created: now, entries: Vec::new(), positions: BTreeMap::new() };
                ledgers.insert(command.key.clone(), ledger);
            }
        }
        let ledger = ledgers.get_mut(&command.key).filter(|_| command.action != Action::Get)?;
        let next = ledger.entries.len();
        let position = command
            .idempotency_key
            .map_or(next, |key| *ledger.positions.entry(key).or_insert(next));
        if position == next {
            ledger.entries.push(Entry::new(command.action, now));
        }
        ledger.entries[position].begin_attempt();
        Some(position)
    }

    /// Also adds what a reply of RESP does not say about its quorum.
    fn record_exchange(&self, lane: Lane, exchange: &mut Exchange) {
        let mut history = self.history.borrow_mut();
        if let Ok(success) = &mut exchange.response {
            if exchange.command.protocol == Protocol::Resp {
                success.acks = history.min_replicas() / 2 + 1;
                let culprits = history.disturbances.find_culprits(exchange.start, exchange.end);
                let is_healthy =
                    culprits.is_some_and(|hosts| hosts.is_empty()) && history.topology_changes == 0;
                success.is_sloppy = !is_healthy
                    && !history.is_strict
                    && !history.is_resp_ordered
                    && history.hosts > usize::from(history.min_replicas());
            }
            match exchange.command.action == Action::Get || success.is_void {
                true => history.reads += 1,
                false => history.acknowledged += 1,
            }
        }
        if let Some(recorder) = &history.recorder {
            recorder.record_span(EventKind::Operation, lane, exchange.start, || describe(exchange));
        }
    }

    fn check_read(&self, read: &Exchange) -> Option<String> {
        let is_read = match read.command.action {
            Action::Get | Action::GetEx(_) => true,
            Action::Delete | Action::Expire(_) => read.response.as_ref().ok()?.is_void,
            _ => false,
        };
        let ledgers = self.ledgers.borrow();
        let ledger = ledgers.get(&read.command.key).filter(|_| is_read)?;
        let conditions = Conditions {
            replicas: self.replicas(),
            lost_disks: self.count_lost_disks(ledger.created),
            skew: self.skew(),
            is_repaired: self.is_repaired.get(),
            is_ordered: self.history.borrow().is_resp_ordered,
        };
        ReadCheck::new(&ledger.entries, read, conditions)?.find_violation()
    }
}

fn describe(exchange: &Exchange) -> String {
    let Command { protocol, key, action, quorum, mode, idempotency_key } = &exchange.command;
    let mut text = format!("{action:?} of {key} by {protocol:?}");
    text.extend(exchange.host.map(|host| format!(" at node {}", host + 1)));
    if *protocol != Protocol::Resp {
        text += &format!(", {} {mode:?}", format_quorum(*quorum));
    }
    text.extend(idempotency_key.map(|key| format!(", idempotency key {key}")));
    match &exchange.response {
        Ok(success) if success.is_void => format!("{text}: nothing found"),
        Ok(success) => {
            let nodes = if success.is_sloppy { "nodes" } else { "replicas" };
            format!("{text}: {:?} from {} {nodes}", success.values, success.acks)
        }
        Err(failure) => format!("{text}: {}", failure.text),
    }
}
