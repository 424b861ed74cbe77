//! Replaces one key by a record, with ordinary requests.

use std::cell::Cell;
use std::time::{Duration, Instant};

use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_net::{ErrorCode, Limits, Mutation, MutationOp, Quorum, TypedValue};
use coronet_ring::causality::update::MAX_WRITE_SIBLINGS;
use coronet_ring::data_types::MAX_TYPED_BYTES;

use super::args::ImportArgs;
use super::keyspace::KeyspaceRules;
use super::record::{Content, Lifetime, Record, Value};
use crate::common::exit::CliError;

pub enum Outcome {
    Imported,
    Kept,
    Expired,
}

pub enum StoreError {
    /// Concerns only this record.
    Rejected(String),
    Failed(CliError),
}

impl From<ClientError> for StoreError {
    fn from(error: ClientError) -> Self {
        let of_record = [ErrorCode::ValueTooLarge, ErrorCode::WrongType, ErrorCode::Changed];
        if error.code().is_some_and(|code| of_record.contains(&code)) && !error.possibly_applied() {
            return StoreError::Rejected(error.to_string());
        }
        StoreError::Failed(error.into())
    }
}

pub struct Store<'a> {
    client: &'a Client,
    args: &'a ImportArgs,
    limits: Limits,
    is_lww: bool,
    /// The cluster's time since the Unix epoch, and when it was read.
    clock: (Duration, Instant),
    has_written: Cell<bool>,
}

impl<'a> Store<'a> {
    pub async fn new(
        client: &'a Client,
        args: &'a ImportArgs,
        rules: &KeyspaceRules,
    ) -> Result<Self, CliError> {
        Ok(Store {
            client,
            args,
            limits: client.layout().limits().to_owned(),
            is_lww: rules.is_lww,
            clock: (Duration::from_micros(client.fetch_server_micros().await?), Instant::now()),
            has_written: Cell::new(false),
        })
    }

    pub fn has_written(&self) -> bool {
        self.has_written.get()
    }

    pub async fn write_record(&self, mut record: Record) -> Result<Outcome, StoreError> {
        record.values.retain(|value| self.find_ttl(value) != Some(Duration::ZERO));
        if record.values.is_empty() {
            return Ok(Outcome::Expired);
        }
        if self.args.lww {
            record.values.drain(..record.values.len() - 1);
        }
        self.check_limits(&record).map_err(StoreError::Rejected)?;
        let options = self.build_options(Quorum::MAJORITY);
        // The boxes keep the future of a plain value small.
        if self.args.keep_existing
            && Box::pin(self.client.get_with(&record.key, &options)).await?.exists()
        {
            return Ok(Outcome::Kept);
        }
        match &record.values[..] {
            _ if self.args.dry_run => {}
            [value @ Value { content: Content::Plain(bytes), .. }] => {
                // Replaces the key even where blind writes become siblings.
                let options = self.add_ttl(options, value).last_write_wins(true);
                self.client.put_with(&record.key, bytes, &options).await?;
                self.has_written.set(true);
            }
            _ => Box::pin(self.write_in_steps(&record)).await?,
        }
        Ok(Outcome::Imported)
    }

    /// Asks all replicas by default: an increment that an earlier import has left on only one of
    /// them would otherwise escape the deletion, and count twice.
    async fn write_in_steps(&self, record: &Record) -> Result<(), StoreError> {
        let key = &record.key;
        let options = self.build_options(Quorum::ALL);
        let found = self.client.get_with(key, &options).await?;
        let replacing = options.clone().context(found.context.clone());
        if let Some((value, mutations)) = plan_mutations(record) {
            if found.exists() {
                self.client.delete_with(key, &replacing).await?;
                self.has_written.set(true);
            }
            let mut is_exact = true;
            for mutation in &mutations {
                let options = self.add_ttl(options.clone(), value);
                let result = self.client.mutate_with(key, mutation, &options).await?.result;
                self.has_written.set(true);
                is_exact &= !matches!(mutation.op, MutationOp::Increment(by) if by != result);
            }
            if !is_exact {
                let cause = "the count was added to that of a simultaneous writer: import it again";
                return Err(StoreError::Rejected(cause.into()));
            }
        }
        // Writes with the same context become siblings.
        for value in &record.values {
            if let Content::Plain(bytes) = &value.content {
                self.client.put_with(key, bytes, &self.add_ttl(replacing.clone(), value)).await?;
                self.has_written.set(true);
            }
        }
        Ok(())
    }

    fn build_options(&self, default: Quorum) -> RequestOptions {
        let w = self.args.w.unwrap_or(default);
        let r = if w == Quorum::ALL { w } else { Quorum::MAJORITY };
        self.args.shared.to_options().r(r).w(w).durability(self.args.durability.into())
    }

    fn find_ttl(&self, value: &Value) -> Option<Duration> {
        let (cluster_time, read_at) = self.clock;
        match value.lifetime {
            Lifetime::OfKeyspace => None,
            Lifetime::Unlimited => Some(Duration::MAX),
            Lifetime::Until(end) => Some(end.saturating_sub(cluster_time + read_at.elapsed())),
            Lifetime::Remaining(ttl, at) => Some(ttl.saturating_sub(at.elapsed())),
        }
    }

    fn add_ttl(&self, options: RequestOptions, value: &Value) -> RequestOptions {
        match self.find_ttl(value) {
            Some(ttl) => options.ttl(ttl),
            None => options,
        }
    }

    /// A node would refuse only after the old value is gone.
    fn check_limits(&self, record: &Record) -> Result<(), String> {
        let Limits { max_key, max_value, .. } = self.limits;
        let siblings = record.values.len();
        let contents = record.values.iter().map(|value| &value.content);
        let bytes: usize = contents.clone().map(Content::measure).sum();
        let typed = contents.filter(|content| matches!(content, Content::Typed(_)));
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
        } else if siblings > 1 && self.is_lww {
            Err(format!("the key has {siblings} siblings, the keyspace keeps one: pass --lww"))
        } else if siblings > MAX_WRITE_SIBLINGS || typed.count() > 1 {
            Err(format!("a key takes {MAX_WRITE_SIBLINGS} siblings, one with a type: merge them"))
        } else {
            Ok(())
        }
    }
}

/// The typed value of a record, and the mutations that create it.
fn plan_mutations(record: &Record) -> Option<(&Value, Vec<Mutation>)> {
    record.values.iter().find_map(|value| {
        let Content::Typed(typed) = &value.content else { return None };
        let mut mutations = Vec::new();
        collect_mutations(typed, &[], &mut mutations);
        Some((value, mutations))
    })
}

fn collect_mutations(value: &TypedValue, path: &[&[u8]], into: &mut Vec<Mutation>) {
    let mutation = match value {
        TypedValue::Counter(count) => Mutation::increment(*count),
        TypedValue::Set(members) => Mutation::add_members(members.iter().cloned()),
        TypedValue::Register(bytes) => Mutation::assign(bytes.clone()),
        TypedValue::Map(fields) => {
            let mut registers = Vec::new();
            for (name, field) in fields {
                match field {
                    TypedValue::Register(bytes) => registers.push((name.clone(), bytes.clone())),
                    _ => collect_mutations(field, &[path, &[name.as_slice()]].concat(), into),
                }
            }
            if registers.is_empty() {
                return;
            }
            Mutation::assign_fields(registers)
        }
    };
    into.push(mutation.at(path.iter().copied()));
}
