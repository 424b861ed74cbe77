//! Passes the events of `tracing` to the logger `coronet`.

use std::fmt::Debug;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::prelude::*;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::lock;

/// Further events are dropped until Python has taken these.
const MAX_QUEUED: usize = 1000;

/// The level in Python's numbers, and the message.
static QUEUE: Mutex<Vec<(u8, String)>> = Mutex::new(Vec::new());
static HAS_EVENTS: AtomicBool = AtomicBool::new(false);

struct Queueing;

impl Subscriber for Queueing {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target().starts_with("coronet")
    }

    fn event(&self, event: &Event<'_>) {
        let level = match *event.metadata().level() {
            Level::ERROR => 40,
            Level::WARN => 30,
            Level::INFO => 20,
            _ => 10,
        };
        let mut message = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| message += &format!("{value:?}"));
        let mut queue = lock(&QUEUE);
        if queue.len() < MAX_QUEUED {
            queue.push((level, message));
            HAS_EVENTS.store(true, Ordering::Relaxed);
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

pub fn install() {
    // Fails only if the module is initialized a second time.
    let _ = tracing::subscriber::set_global_default(Queueing);
}

pub fn flush(py: Python<'_>) -> PyResult<()> {
    if !HAS_EVENTS.swap(false, Ordering::Relaxed) {
        return Ok(());
    }
    let events = std::mem::take(&mut *lock(&QUEUE));
    let logger = py.import("logging")?.call_method1("getLogger", ("coronet",))?;
    events.into_iter().try_for_each(|event| logger.call_method1("log", event).map(drop))
}
