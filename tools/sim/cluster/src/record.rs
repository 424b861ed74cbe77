//! Records messages, faults, operations and failures of a simulated cluster for people to read.
//!
//! Recording is off unless requested and does not change the run.

use std::cell::RefCell;
use std::fmt::Write;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos};
use coronet_sim::SimEnv;

use super::caption::describe_frames;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// Bytes from one host to another that concern a client's request.
    Message,
    /// The start or end of a fault.
    Fault,
    Operation,
    /// A violation.
    Failure,
    /// Bytes from one host to another that concern no client: gossip, handshakes, credit.
    Chatter,
    /// A line that a node or a relay has logged.
    Log,
}

/// A row of the timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    Host(usize),
    Client(usize),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    /// Start, nanoseconds of virtual time.
    pub from: u64,
    /// End; equals `from` for an instant.
    pub until: u64,
    pub lane: Lane,
    /// The receiving host of a message.
    pub to: Option<usize>,
    pub text: String,
}

impl Event {
    pub fn is_message(&self) -> bool {
        matches!(self.kind, EventKind::Message | EventKind::Chatter)
    }
}

pub struct Recorder {
    clock: SimEnv,
    events: Option<RefCell<Vec<Event>>>,
}

impl Recorder {
    pub fn new(clock: SimEnv, enabled: bool) -> Rc<Recorder> {
        Rc::new(Recorder { clock, events: enabled.then(RefCell::default) })
    }

    /// Records an event that started at `from` and ends now.
    pub fn record_span(
        &self,
        kind: EventKind,
        lane: Lane,
        from: Nanos,
        text: impl FnOnce() -> String,
    ) {
        let until = self.clock.now().0;
        self.add_event(|| Event { kind, from: from.0, until, lane, to: None, text: text() });
    }

    pub fn record_instant(&self, kind: EventKind, lane: Lane, text: impl FnOnce() -> String) {
        self.record_span(kind, lane, self.clock.now(), text);
    }

    /// Records a fault that starts now and lasts for `duration`.
    pub fn record_fault(&self, lane: Lane, duration: Duration, text: impl FnOnce() -> String) {
        let now = self.clock.now();
        self.add_event(|| Event {
            kind: EventKind::Fault,
            from: now.0,
            until: now.after(duration).0,
            lane,
            to: None,
            text: text(),
        });
    }

    /// Records bytes that are sent now and arrive completely at `arrives`.
    pub fn record_message(&self, from: usize, to: usize, arrives: Nanos, bytes: &[u8]) {
        self.add_event(|| {
            let (words, concerns_clients) = describe_frames(bytes);
            Event {
                kind: if concerns_clients { EventKind::Message } else { EventKind::Chatter },
                from: self.clock.now().0,
                until: arrives.0,
                lane: Lane::Host(from),
                to: Some(to),
                text: format!("{words}: {} bytes", bytes.len()),
            }
        });
    }

    pub(super) fn is_recording(&self) -> bool {
        self.events.is_some()
    }

    /// Calls `build` only while recording, so that other runs format no text.
    fn add_event(&self, build: impl FnOnce() -> Event) {
        if let Some(events) = &self.events {
            let event = build();
            events.borrow_mut().push(event);
        }
    }

    /// All events, ordered by start.
    pub fn events(&self) -> Vec<Event> {
        let mut events = self.events.as_ref().map(|e| e.borrow().clone()).unwrap_or_default();
        events.sort_by_key(|event| event.from);
        events
    }
}

impl std::fmt::Display for Lane {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Lane::Host(at) => write!(f, "node-{}", at + 1),
            Lane::Client(at) => write!(f, "client-{}", at + 1),
        }
    }
}

/// One line per event: time in seconds, host or client, text, duration.
pub fn format_events(events: &[Event]) -> String {
    let mut text = String::new();
    for event in events {
        let at = event.from as f64 / 1e9;
        let took = (event.until - event.from) as f64 / 1e6;
        let to = event.to.map(|to| format!(" -> {}", Lane::Host(to))).unwrap_or_default();
        let kind = event.kind;
        let lane = event.lane;
        let what = &event.text;
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{at:.6} {kind:?} {lane}{to} {what} ({took:.3} ms)");
    }
    text
}
