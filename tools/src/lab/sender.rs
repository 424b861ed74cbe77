//! Sends requests with synthetic keys and values, at given times or as fast as the node replies.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use coronet_net::client::{Client, ClientError, ListOptions, Position, RequestOptions, Sibling};
use coronet_net::codec::{Cursor, TraceRecord, TracedOp};
use coronet_net::{Durability, ErrorCode};
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::data_types::Mutation;
use hdrhistogram::Histogram;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};

use super::LabError;
use super::live_data::LiveData;
use crate::bench::keys::build_pattern;
use crate::bench::random::Random;
use crate::common::numbered_keys::NumberedKeys;

/// Separates the lab's keys from the data of applications.
const KEY_PREFIX: &str = "lab:";
pub(super) const LAB_KEYS: NumberedKeys<'_> = NumberedKeys { prefix: KEY_PREFIX, digits: None };
/// Limit of requests in flight. A request takes one more permit per [`BYTES_PER_PERMIT`] of value.
const CLOSED_LOOP_PERMITS: u32 = 64;
const OPEN_LOOP_PERMITS: u32 = 1024;
const BYTES_PER_PERMIT: u32 = 256 << 10;
/// The pool is much larger than a block, so that the values in a block do not repeat each other.
const VALUE_POOL_BYTES: usize = 4 << 20;
/// Long enough for any write stall.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Stands for the removal of an expiry, which the library does not offer.
const LASTING: Duration = Duration::from_hours(24 * 36_500);

#[derive(Clone, Copy)]
pub enum Pace {
    Unlimited,
    /// Requests per second.
    Rate(u64),
    /// Follows the recorded times, sped up by this factor.
    Recorded(f64),
}

impl Pace {
    /// Requests that were due together would share the padding of the WAL, unlike real ones.
    fn compute_due_time(self, index: u64, request: &TraceRecord) -> Option<Duration> {
        let micros = match self {
            Pace::Unlimited => return None,
            Pace::Rate(rate) => index * 1_000_000 / rate.max(1),
            Pace::Recorded(speed) => (request.micros as f64 / speed) as u64,
        };
        Some(Duration::from_micros(micros))
    }
}

pub struct SendSummary {
    /// Microseconds from when a request was due, so a stall counts for every request it delays.
    latencies: Histogram<u64>,
    pub elapsed: Duration,
    /// Size of the keys and values written.
    pub written_bytes: u64,
    pub reads: u64,
    /// Reads that have found no value.
    pub misses: u64,
    /// Misses of keys that should have had a value.
    pub losses: u64,
}

struct Completion {
    latency: Duration,
    is_miss: bool,
    is_live: bool,
}

impl SendSummary {
    pub fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }

    pub fn latency_millis(&self, percentile: f64) -> f64 {
        self.latencies.value_at_percentile(percentile) as f64 / 1e3
    }

    fn record_completion(
        &mut self,
        joined: Result<Result<Completion, ClientError>, JoinError>,
    ) -> Result<(), LabError> {
        let Completion { latency, is_miss, is_live } =
            joined.map_err(|error| LabError::Generator(error.into()))??;
        self.misses += u64::from(is_miss);
        self.losses += u64::from(is_miss && is_live);
        self.latencies.saturating_record(latency.as_micros() as u64);
        Ok(())
    }
}

pub fn count_key_bytes(request: &TraceRecord) -> u32 {
    let digits = request.key_id.checked_ilog10().unwrap_or(0) + 1;
    request.key_bytes.max(KEY_PREFIX.len() as u32 + digits)
}

fn make_key(request: &TraceRecord) -> Vec<u8> {
    let width = (request.key_bytes as usize).saturating_sub(KEY_PREFIX.len());
    format!("{KEY_PREFIX}{:0width$}", request.key_id).into_bytes()
}

fn make_value(pool: &[u8], key_id: u64, size: usize) -> Vec<u8> {
    let mut random = Random::new(key_id);
    let mut value = Vec::with_capacity(size);
    while value.len() < size {
        let rest = &pool[random.draw_below(VALUE_POOL_BYTES as u64) as usize..];
        value.extend_from_slice(&rest[..rest.len().min(size - value.len())]);
    }
    value
}

/// Whether a sender has written this plain value, with any share of zeros.
pub(super) fn is_synthetic(key_id: u64, stored: &Sibling) -> bool {
    static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| build_pattern(VALUE_POOL_BYTES, 0));
    let own = make_value(&POOL, key_id, stored.value.len());
    stored.typed.is_none()
        && stored.value.iter().zip(own).all(|(byte, own)| [0, own].contains(byte))
}

pub struct Sender {
    executor: Arc<Executor>,
    created: Instant,
    live_data: RefCell<LiveData>,
}

impl Sender {
    pub fn new(client: Client, is_durable: bool, compressible_percent: u8) -> Sender {
        let values = build_pattern(VALUE_POOL_BYTES, compressible_percent);
        let durability = if is_durable { Durability::Durable } else { Durability::Buffered };
        let options = RequestOptions::new().timeout(REQUEST_TIMEOUT).durability(durability);
        let executor = Arc::new(Executor { client, options, values });
        Sender { executor, created: Instant::now(), live_data: RefCell::default() }
    }

    fn now_millis(&self) -> u32 {
        u32::try_from(self.created.elapsed().as_millis()).unwrap_or(u32::MAX)
    }

    /// Size of the keys and values that exist after the requests sent so far.
    pub fn live_bytes(&self) -> u64 {
        self.live_data.borrow_mut().count_bytes(self.now_millis())
    }

    /// Returns after the last reply, or at the first request that fails.
    pub async fn send_requests(
        &self,
        requests: impl Iterator<Item = TraceRecord>,
        pace: Pace,
    ) -> Result<SendSummary, LabError> {
        let latencies = Histogram::new_with_max(3_600_000_000, 3)
            .map_err(|error| LabError::Generator(std::io::Error::other(error)))?;
        let mut summary = SendSummary {
            latencies,
            elapsed: Duration::ZERO,
            written_bytes: 0,
            reads: 0,
            misses: 0,
            losses: 0,
        };
        let limit = match pace {
            Pace::Unlimited => CLOSED_LOOP_PERMITS,
            Pace::Rate(_) | Pace::Recorded(_) => OPEN_LOOP_PERMITS,
        };
        let permits = Arc::new(Semaphore::new(limit as usize));
        let mut tasks = JoinSet::new();
        let started = Instant::now();
        for (index, request) in (0..).zip(requests) {
            let due = pace.compute_due_time(index, &request).map(|offset| started + offset);
            if let Some(due) = due {
                sleep_until(due).await;
            }
            let needed = (1 + request.size / BYTES_PER_PERMIT).min(limit);
            let permit = Arc::clone(&permits).acquire_many_owned(needed).await;
            let now = self.now_millis();
            summary.written_bytes += self.live_data.borrow_mut().apply_request(&request, now);
            summary.reads += u64::from(request.op == TracedOp::Get);
            let is_live = self.live_data.borrow().is_surely_live(request.key_id, now);
            let executor = Arc::clone(&self.executor);
            tasks.spawn(async move {
                let due = due.unwrap_or_else(Instant::now);
                let is_miss = !executor.execute_request(&request).await?;
                drop(permit);
                Ok(Completion { latency: due.elapsed(), is_miss, is_live })
            });
            while let Some(joined) = tasks.try_join_next() {
                summary.record_completion(joined)?;
            }
        }
        while let Some(joined) = tasks.join_next().await {
            summary.record_completion(joined)?;
        }
        summary.elapsed = started.elapsed();
        Ok(summary)
    }
}

/// The timers of tokio are up to 2 ms late, which would count as latency.
async fn sleep_until(due: Instant) {
    if due > Instant::now() {
        let sleep = move || std::thread::sleep(due.saturating_duration_since(Instant::now()));
        // Fails only while the runtime shuts down.
        let _ = tokio::task::spawn_blocking(sleep).await;
    }
}

struct Executor {
    client: Client,
    options: RequestOptions,
    values: Vec<u8>,
}

impl Executor {
    /// Returns false if a read finds no value.
    async fn execute_request(&self, request: &TraceRecord) -> Result<bool, ClientError> {
        let key = make_key(request);
        match request.op {
            TracedOp::Get => return Ok(self.client.get_with(&key, &self.options).await?.exists()),
            TracedOp::List => self.list_after(&key, request.size).await?,
            TracedOp::Delete => drop(self.client.delete_with(&key, &self.options).await?),
            _ => match self.write_key(&key, request).await {
                // A trace does not tell which plain values are numbers.
                Err(error) if error.code() == Some(ErrorCode::WrongType) => {}
                written => written?,
            },
        }
        Ok(true)
    }

    async fn write_key(&self, key: &[u8], request: &TraceRecord) -> Result<(), ClientError> {
        let (client, mut value) =
            (&self.client, make_value(&self.values, request.key_id, request.size as usize));
        let options = &match request.lifetime_millis {
            0 if request.op == TracedOp::Extend => self.options.clone().ttl(LASTING),
            0 => self.options.clone(),
            millis => self.options.clone().ttl(Duration::from_millis(millis)),
        };
        let field = request.field_id.to_string();
        let mutate = async |mutation| client.mutate_with(key, &mutation, options).await.map(drop);
        let (condition, action) = match request.op {
            TracedOp::Increment => return mutate(Mutation::increment(1)).await,
            TracedOp::RemoveField => return mutate(Mutation::remove_fields([field])).await,
            TracedOp::SetField => {
                value.truncate(value.len().saturating_sub(field.len()));
                return mutate(Mutation::assign_fields([(field, value)])).await;
            }
            TracedOp::Extend => (Condition::Present, Action::Touch),
            TracedOp::PutIfPresent => (Condition::Present, Action::Put(&value)),
            TracedOp::PutIfAbsent => (Condition::Absent, Action::Put(&value)),
            TracedOp::Script if value.is_empty() => {
                return client.get_with(key, &self.options).await.map(drop);
            }
            TracedOp::Script => (Condition::Always, Action::Put(&value)),
            _ => return client.put_with(key, &value, options).await.map(drop),
        };
        client
            .send_conditional(key, ConditionalWrite::new(condition, action), &[], options)
            .await
            .map(drop)
    }

    /// Fetches one page.
    async fn list_after(&self, key: &[u8], keys: u32) -> Result<(), ClientError> {
        let layout = self.client.layout();
        let (partition, _) = layout.locate(key);
        let mut position = partition.0.to_le_bytes().to_vec();
        let cursor = Cursor { partition, last_key: key };
        cursor.encode(self.client.keyspace_id(), b"", layout.partitions(), &mut position);
        let options = ListOptions::new()
            .page_size(keys)
            .pages_per_request(1)
            .resume_from(Position::from_bytes(&position).unwrap_or_default())
            .request(self.options.clone());
        self.client.list_with(b"", options).next().await.map(drop)
    }
}
