//! Carries records from the thread that reads them to the task that stores them.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::record::{Origin, Record};
use crate::common::exit::{CliError, Exit};

pub const MAX_ITEMS: usize = 1024;
/// Bounds the records that wait or are in flight. A larger record travels alone.
const MAX_BYTES: usize = 32 << 20;

pub enum Item {
    /// The permit is the record's share of [`MAX_BYTES`].
    Record(Origin, Record, OwnedSemaphorePermit),
    Rejected(Origin, String),
    /// Redis has listed a key that was gone when it was read.
    Vanished,
    Note(String),
    End(Result<(), CliError>),
}

pub struct Sender {
    items: mpsc::Sender<Item>,
    bytes: Arc<Semaphore>,
    runtime: Handle,
}

pub fn create_queue() -> (Sender, mpsc::Receiver<Item>) {
    let (items, receiver) = mpsc::channel(MAX_ITEMS);
    let bytes = Arc::new(Semaphore::new(MAX_BYTES));
    (Sender { items, bytes, runtime: Handle::current() }, receiver)
}

impl Sender {
    /// Blocks while the queue is full; fails once the import has stopped.
    pub fn send(&self, item: Item) -> Result<(), CliError> {
        self.items.blocking_send(item).map_err(describe_stop)
    }

    pub fn send_note(&self, note: String) -> Result<(), CliError> {
        self.send(Item::Note(note))
    }

    pub fn send_record(
        &self,
        origin: Origin,
        record: Result<Record, String>,
    ) -> Result<(), CliError> {
        let record = match record {
            Ok(record) => record,
            Err(cause) => return self.send(Item::Rejected(origin, cause)),
        };
        let bytes = record.estimate_bytes().min(MAX_BYTES) as u32;
        let permit = self.runtime.block_on(Arc::clone(&self.bytes).acquire_many_owned(bytes));
        self.send(Item::Record(origin, record, permit.map_err(describe_stop)?))
    }
}

fn describe_stop<E>(_: E) -> CliError {
    CliError::new(Exit::Failed, "the import has stopped")
}
