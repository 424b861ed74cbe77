//! Stores a record below cluster version 3, which has no request for a whole record.

use std::cell::Cell;

use coronet_net::client::{Client, RequestOptions};
use coronet_net::{Mutation, MutationOp};
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::data_types::plan_creation;

use super::clock::ClusterClock;
use super::outcome::{Outcome, StoreError};
use super::record::{Content, Record, Value};

pub struct Steps<'a> {
    pub client: &'a Client,
    pub clock: &'a ClusterClock,
    pub options: RequestOptions,
    pub has_written: &'a Cell<bool>,
}

impl Steps<'_> {
    /// Only a record that takes one request can leave a simultaneous write alone.
    pub async fn create_key(&self, record: &Record) -> Result<Outcome, StoreError> {
        if self.client.get_with(&record.key, &self.options).await?.exists() {
            return Ok(Outcome::Kept);
        }
        let mutations = Vec::from_iter(plan_mutations(record)?.iter().map(Mutation::encode));
        let (value, action) = match (&record.values[..], &mutations[..]) {
            ([value @ Value { content: Content::Plain(bytes), .. }], _) => {
                (value, Action::Put(bytes))
            }
            ([value], [mutation]) => (value, Action::Mutate(mutation)),
            _ => {
                let cause = "--keep-existing needs cluster version 3 for this record: run `coronet \
                             cluster upgrade`";
                return Err(StoreError::Rejected(cause.into()));
            }
        };
        let options = self.clock.add_ttl(self.options.clone(), value);
        let write = ConditionalWrite::new(Condition::Absent, action);
        if self.client.send_conditional(&record.key, write, &[], &options).await?.is_err() {
            return Ok(Outcome::Kept);
        }
        self.has_written.set(true);
        Ok(Outcome::Imported)
    }

    /// Must ask all replicas: an increment that an earlier import has left on only one of them would
    /// otherwise escape the deletion, and count twice.
    pub async fn replace_key(&self, record: &Record) -> Result<Outcome, StoreError> {
        let key = &record.key;
        let mutations = plan_mutations(record)?;
        let found = self.client.get_with(key, &self.options).await?;
        let replacing = self.options.clone().context(found.context.clone());
        if found.exists() && !mutations.is_empty() {
            self.client.delete_with(key, &replacing).await?;
            self.has_written.set(true);
        }
        let mut is_exact = true;
        for mutation in &mutations {
            let options = self.clock.add_ttl(self.options.clone(), &record.values[0]);
            let result = self.client.mutate_with(key, mutation, &options).await?.result;
            self.has_written.set(true);
            is_exact &= !matches!(mutation.op, MutationOp::Increment(by) if by != result);
        }
        if !is_exact {
            let cause = "the count was added to that of a simultaneous writer: import it again";
            return Err(StoreError::Rejected(cause.into()));
        }
        // Writes with the same context become siblings.
        for value in &record.values {
            if let Content::Plain(bytes) = &value.content {
                let options = self.clock.add_ttl(replacing.clone(), value);
                self.client.put_with(key, bytes, &options).await?;
                self.has_written.set(true);
            }
        }
        Ok(Outcome::Imported)
    }
}

/// A typed value is the first of its record.
fn plan_mutations(record: &Record) -> Result<Vec<Mutation>, StoreError> {
    let Some(Value { content: Content::Typed(typed), .. }) = record.values.first() else {
        return Ok(Vec::new());
    };
    plan_creation(&typed.encode()).map_err(|error| StoreError::Rejected(error.to_string()))
}
