//! Replaces one key by a record, in one request.

use std::cell::Cell;
use std::time::{Duration, Instant};

use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_net::{ErrorCode, Limits, Quorum, ReplyFlags};
use coronet_ring::causality::update::MAX_WRITE_SIBLINGS;
use coronet_ring::consensus::{Action, Condition, ConditionalWrite, RecordValue};
use coronet_ring::data_types::MAX_TYPED_BYTES;

use super::args::ImportArgs;
use super::clock::ClusterClock;
use super::compare::Comparison;
use super::keyspace::KeyspaceRules;
use super::outcome::{Outcome, StoreError};
use super::record::{Content, Record, Value};
use super::repeats::Predecessor;
use crate::common::exit::CliError;
use crate::common::interrupt;

const RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct Store<'a> {
    client: &'a Client,
    args: &'a ImportArgs,
    limits: Limits,
    rules: &'a KeyspaceRules,
    clock: ClusterClock,
    is_guarded: bool,
    has_written: Cell<bool>,
}

impl<'a> Store<'a> {
    pub async fn new(
        client: &'a Client,
        args: &'a ImportArgs,
        rules: &'a KeyspaceRules,
        is_guarded: bool,
    ) -> Result<Self, CliError> {
        Ok(Store {
            client,
            args,
            limits: client.layout().limits().to_owned(),
            rules,
            clock: ClusterClock::fetch(client).await?,
            is_guarded,
            has_written: Cell::new(false),
        })
    }

    pub fn has_written(&self) -> bool {
        self.has_written.get()
    }

    pub fn needs_conditional_write(&self, record: &Record) -> bool {
        let is_plain = matches!(&record.values[..], [only] if !only.content.is_typed());
        !self.args.is_read_only() && (self.args.keep_existing || !is_plain)
    }

    pub async fn write_record(
        &self,
        mut record: Record,
        predecessor: Predecessor,
    ) -> Result<Outcome, StoreError> {
        record.values.retain(|value| !self.clock.has_expired(value));
        // The boxes keep the future of a plain value small.
        if record.values.is_empty() {
            if predecessor == Predecessor::Rewritten {
                return Err(StoreError::Occupied("has expired, and deletes its key"));
            }
            Box::pin(self.remove_predecessor(&record.key, predecessor)).await?;
            return Ok(Outcome::Expired);
        }
        if self.args.lww {
            record.values.drain(..record.values.len() - 1);
        }
        self.check_limits(&record).map_err(StoreError::Rejected)?;
        record.values.sort_by_key(|value| !value.content.is_typed());
        let is_rewrite = self.is_guarded
            && predecessor != Predecessor::Stored
            && Box::pin(self.refuse_change(&record)).await?;
        let outcome = self.write_values(&record).await?;
        Ok(if is_rewrite { Outcome::Rewritten } else { outcome })
    }

    async fn write_values(&self, record: &Record) -> Result<Outcome, StoreError> {
        match &record.values[..] {
            _ if self.args.is_read_only() => Box::pin(self.inspect_key(record)).await,
            [value @ Value { content: Content::Plain(bytes), .. }] if !self.args.keep_existing => {
                let put = async |options| {
                    // Replaces the key even where blind writes become siblings.
                    let options = self.clock.add_ttl(options, value).last_write_wins(true);
                    self.client.put_with(&record.key, bytes, &options).await
                };
                self.repeat_until_deadline(put).await?;
                self.has_written.set(true);
                Ok(Outcome::Imported)
            }
            _ => Box::pin(self.write_whole(record)).await,
        }
    }

    fn compare(&self) -> Comparison<'_> {
        Comparison { client: self.client, clock: &self.clock, keyspace_ttl: self.rules.parse_ttl() }
    }

    /// Returns whether the key has the record already.
    async fn refuse_change(&self, record: &Record) -> Result<bool, StoreError> {
        match self.compare().find_difference(record, &self.build_options(Quorum::MAJORITY)).await {
            Ok(None) => Ok(true),
            Ok(Some(difference)) => {
                difference.describe_change().map_or(Ok(false), |it| Err(StoreError::Occupied(it)))
            }
            Err(error) => {
                let error = CliError::from(error);
                let text =
                    format!("cannot tell if a value is replaced, which --yes allows: {error}");
                Err(StoreError::Failed(CliError::new(error.exit, text)))
            }
        }
    }

    async fn inspect_key(&self, record: &Record) -> Result<Outcome, StoreError> {
        let (client, options) = (self.client, self.build_options(Quorum::MAJORITY));
        if self.args.compare {
            let difference = self.compare().find_difference(record, &options).await?;
            return Ok(difference.map_or(Outcome::Imported, |it| Outcome::Different(it.describe())));
        }
        let is_kept =
            self.args.keep_existing && client.get_with(&record.key, &options).await?.exists();
        Ok(if is_kept { Outcome::Kept } else { Outcome::Imported })
    }

    /// An expired record takes the place of an earlier one, but of no value from before the import.
    async fn remove_predecessor(
        &self,
        key: &[u8],
        predecessor: Predecessor,
    ) -> Result<(), ClientError> {
        if predecessor == Predecessor::None || self.args.keep_existing || self.args.is_read_only() {
            return Ok(());
        }
        let mut context = Vec::new();
        if predecessor == Predecessor::Unknown {
            let found = self.client.get_with(key, &self.build_options(Quorum::MAJORITY)).await?;
            let mut times = found.siblings.iter().map(|it| Duration::from_micros(it.hlc.micros()));
            if !times.any(|written| written > self.clock.start()) {
                return Ok(());
            }
            context = found.context;
        }
        let delete = async |options: RequestOptions| {
            self.client.delete_with(key, &options.context(context.clone())).await
        };
        self.repeat_until_deadline(delete).await.map(drop)
    }

    async fn write_whole(&self, record: &Record) -> Result<Outcome, StoreError> {
        let encoded = self.encode_values(&record.values);
        let condition = if self.args.keep_existing { Condition::Absent } else { Condition::Always };
        let write = ConditionalWrite::new(condition, Action::Import(&encoded));
        let send =
            async |options| self.client.send_conditional(&record.key, write, &[], &options).await;
        match self.repeat_until_deadline(send).await {
            Ok(Ok(_)) => self.has_written.set(true),
            Ok(Err(_)) => return Ok(Outcome::Kept),
            Err(error) => return Err(error.into()),
        }
        self.wait_for_spread(&record.key).await?;
        Ok(Outcome::Imported)
    }

    fn encode_values(&self, values: &[Value]) -> Vec<u8> {
        let contents = Vec::from_iter(values.iter().map(|value| value.content.encode()));
        let values = values.iter().zip(&contents).map(|(value, bytes)| RecordValue {
            is_typed: value.content.is_typed(),
            expiry: self.clock.find_expiry(value),
            bytes,
        });
        RecordValue::encode_all(&Vec::from_iter(values))
    }

    /// A conditional write waits only for a majority. Reads repair the further replicas of `--w`.
    async fn wait_for_spread(&self, key: &[u8]) -> Result<(), ClientError> {
        let is_met = |w: &Quorum| w.0 <= 2 || [Quorum::MAJORITY, Quorum::AVAILABLE].contains(w);
        let Some(w) = self.args.w.filter(|w| !is_met(w)) else { return Ok(()) };
        let read = async |options: RequestOptions| {
            let found = self.client.get_with(key, &options.r(w)).await?;
            match found.info.flags.contains(ReplyFlags::REPAIRED) {
                true => Err(ClientError::Timeout { possibly_applied: true }),
                false => Ok(()),
            }
        };
        self.repeat_until_deadline(read).await
    }

    /// Goes on where the client gives up, as after "too old": storing a record twice does no harm.
    async fn repeat_until_deadline<T>(
        &self,
        request: impl AsyncFn(RequestOptions) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut time_left = self.args.shared.timeout();
        let deadline = Instant::now() + time_left;
        loop {
            let error = match request(self.build_options(Quorum::MAJORITY).timeout(time_left)).await
            {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            self.has_written.set(self.has_written() || error.possibly_applied());
            let can_pass = error.is_retryable()
                || matches!(error.code(), Some(ErrorCode::TooOld | ErrorCode::Changed));
            time_left = deadline.saturating_duration_since(Instant::now() + RETRY_DELAY);
            if !can_pass || time_left < RETRY_DELAY || interrupt::is_requested() {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn build_options(&self, default: Quorum) -> RequestOptions {
        let w = self.args.w.unwrap_or(default);
        let r = if w == Quorum::ALL { w } else { Quorum::MAJORITY };
        self.args.shared.to_patient_options().r(r).w(w).durability(self.args.durability.into())
    }

    /// Finds what a node would refuse, also in a dry run.
    fn check_limits(&self, record: &Record) -> Result<(), String> {
        let Limits { max_key, max_value, .. } = self.limits;
        let siblings = record.values.len();
        let contents = record.values.iter().map(|value| &value.content);
        let bytes: usize = contents.clone().map(Content::measure).sum();
        let typed = contents.filter(|content| content.is_typed());
        let typed_bytes: usize = typed.clone().map(Content::measure).sum();
        if !(1..=max_key as usize).contains(&record.key.len()) {
            Err(format!("the key has {} bytes: use 1 to {max_key}", record.key.len()))
        } else if typed_bytes > MAX_TYPED_BYTES {
            Err(format!(
                "the value takes {typed_bytes} bytes, its type {MAX_TYPED_BYTES} at most: split it"
            ))
        } else if bytes > max_value as usize {
            Err(format!(
                "the value has {bytes} bytes, the limit is {max_value}: raise limits.value"
            ))
        } else if siblings > 1 && self.rules.is_lww {
            Err(format!("the key has {siblings} siblings, the keyspace keeps one: pass --lww"))
        } else if siblings > MAX_WRITE_SIBLINGS || typed.count() > 1 {
            Err(format!("a key takes {MAX_WRITE_SIBLINGS} siblings, one with a type: merge them"))
        } else {
            Ok(())
        }
    }
}
