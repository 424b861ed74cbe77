//! Keeps the records of an import in flight, and accounts for each.

use std::collections::{HashSet, VecDeque};
use std::fmt;
use std::time::Duration;

use coronet_net::Quorum;
use coronet_net::client::{Client, ListOptions};
use futures_util::stream::{FuturesUnordered, StreamExt};
use indicatif::HumanCount;
use serde::Serialize;
use tokio::sync::mpsc::Receiver;
use xxhash_rust::xxh3::xxh3_128;

use super::args::ImportArgs;
use super::keyspace::KeyspaceRules;
use super::outcome::{Outcome, StoreError};
use super::progress::{Progress, format_keys};
use super::queue::{Item, MAX_ITEMS, create_queue};
use super::record::{Origin, Record, quote};
use super::repeats::{Fingerprint, MAX_REMEMBERED_KEYS, Predecessor, Repeat, Repeats};
use super::source::read_source;
use super::store::Store;
use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;

const TICK: Duration = Duration::from_millis(100);
/// After fewer items the reader gets a lead; otherwise each record costs a wakeup and a packet.
const MIN_BATCH_ITEMS: usize = 16;
const BATCH_DELAY: Duration = Duration::from_millis(1);
/// Further repetitions are only counted.
const MAX_REPETITION_NOTES: u64 = 10;

#[derive(Default, Serialize)]
pub struct Summary {
    imported: u64,
    kept: u64,
    expired: u64,
    rejected: u64,
    /// Only in a comparison, where `imported` counts the equal keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    different: Option<u64>,
    /// Records whose key an earlier one has; each is also in one of the counts above.
    repeated: u64,
    /// Whether every record of the source is counted.
    complete: bool,
    dry_run: bool,
    seconds: f64,
}

impl Summary {
    fn verb(&self) -> &'static str {
        match (self.different, self.dry_run) {
            (Some(_), _) => "matched",
            (None, true) => "checked",
            (None, false) => "imported",
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = self.verb();
        write!(f, "{verb} {} in {:.1} s", format_keys(self.imported), self.seconds)?;
        for (count, what) in [
            (self.different.unwrap_or(0), "different"),
            (self.repeated, "repeated"),
            (self.kept, "existing kept"),
            (self.expired, "already expired"),
            (self.rejected, "rejected"),
        ] {
            if count > 0 {
                write!(f, ", {} {what}", HumanCount(count))?;
            }
        }
        f.write_str(if self.complete { "" } else { ", then stopped" })
    }
}

/// True also if the cluster does not tell.
pub async fn has_keys(client: &Client, args: &ImportArgs) -> bool {
    let options = ListOptions::new().request(args.shared.to_options().r(Quorum::MAJORITY));
    !matches!(client.list_with(b"", options).next().await, Ok(None))
}

/// Reads the source and writes nothing. Describes the first record that would change a stored key.
pub async fn find_replaced_key(
    client: &Client,
    args: &ImportArgs,
) -> Result<Option<String>, CliError> {
    let args = ImportArgs { dry_run: true, ..args.clone() };
    let mut import = Import::new(&args);
    import.progress.hide_notes();
    import.run(client, true).await?;
    match (import.replacement, import.end) {
        (None, Some(Err(error))) => Err(error),
        (replacement, _) => Ok(replacement),
    }
}

/// Once the import has begun, there is a summary beside any error. If it `is_guarded`, it stops at
/// the first record that would change a stored key.
pub async fn import_keys(
    client: &Client,
    args: &ImportArgs,
    is_guarded: bool,
) -> Result<(Summary, Result<(), CliError>), CliError> {
    let mut import = Import::new(args);
    let has_written = import.run(client, is_guarded).await?;
    import.count_spilled_repeats();
    Ok(import.finish(has_written))
}

struct Import<'a> {
    args: &'a ImportArgs,
    progress: Progress,
    summary: Summary,
    repeats: Repeats,
    /// Lines that are lost to another record of their key.
    displaced: u64,
    /// Once it is set, only the records in flight are finished.
    end: Option<Result<(), CliError>>,
    /// What a guarded import has refused to do.
    replacement: Option<String>,
}

impl<'a> Import<'a> {
    fn new(args: &'a ImportArgs) -> Self {
        let different = args.compare.then_some(0);
        let summary = Summary { dry_run: args.is_read_only(), different, ..Summary::default() };
        let progress = Progress::new(summary.verb(), args.shared.quiet);
        let repeats = Repeats::new(MAX_REMEMBERED_KEYS);
        Import { args, progress, summary, repeats, displaced: 0, end: None, replacement: None }
    }

    /// Returns whether anything may be written.
    async fn run(&mut self, client: &Client, is_guarded: bool) -> Result<bool, CliError> {
        let rules = KeyspaceRules::fetch(client, &self.args.shared.to_options()).await?;
        let store = Store::new(client, self.args, &rules, is_guarded).await?;
        if let Some(ttl) = &rules.ttl {
            let note = format!("values without a lifetime get that of the keyspace, {ttl}");
            self.progress.print_note(note);
        }
        let (queue, items) = create_queue();
        let max_value = client.layout().limits().max_value as usize;
        let source = self.args.clone();
        let bar = self.progress.bar().clone();
        // Never joined: it may wait for a pipe when the import stops.
        std::thread::spawn(move || {
            queue.send(Item::End(read_source(&source, max_value, &queue, &bar)))
        });
        self.store_items(items, &store).await;
        Ok(store.has_written())
    }

    async fn store_items(&mut self, mut items: Receiver<Item>, store: &Store<'_>) {
        let mut received = Vec::new();
        let mut waiting = VecDeque::new();
        let mut writes = FuturesUnordered::new();
        let mut busy_keys = HashSet::new();
        let mut conditional_keys = HashSet::new();
        let mut ticks = tokio::time::interval(TICK);
        loop {
            if interrupt::is_requested() && self.end.is_none() {
                self.stop(CliError::new(Exit::Interrupted, "interrupted"));
            }
            while self.end.is_none() && writes.len() < self.args.concurrency.into() {
                match waiting.pop_front() {
                    None => break,
                    Some(Item::Record(origin, record, permit)) => {
                        let hash = xxh3_128(&record.key);
                        let is_conditional = store.needs_conditional_write(&record);
                        let is_full = conditional_keys.len() >= self.args.max_conditional_writes();
                        if (is_conditional && is_full) || !busy_keys.insert(hash) {
                            waiting.push_front(Item::Record(origin, record, permit));
                            break;
                        }
                        conditional_keys.extend(is_conditional.then_some(hash));
                        let predecessor = self.check_repetition(hash, &origin, &record);
                        writes.push(async move {
                            (hash, origin, store.write_record(record, predecessor).await, permit)
                        });
                    }
                    Some(Item::Rejected(origin, cause)) => {
                        self.count_result(&origin, Err(StoreError::Rejected(cause)));
                    }
                    Some(Item::Vanished) => self.summary.expired += 1,
                    Some(Item::Note(note)) => self.progress.print_note(note),
                    Some(Item::End(result)) => self.end = Some(result),
                }
            }
            if self.end.is_some() && writes.is_empty() {
                return;
            }
            let needs_items = self.end.is_none() && waiting.is_empty();
            tokio::select! {
                biased;
                Some((hash, origin, result, _permit)) = writes.next() => {
                    busy_keys.remove(&hash);
                    conditional_keys.remove(&hash);
                    match result {
                        Ok(Outcome::Imported) => self.repeats.record_write(hash, Predecessor::Stored),
                        Ok(Outcome::Rewritten) => self.repeats.record_write(hash, Predecessor::Rewritten),
                        _ => {}
                    }
                    self.count_result(&origin, result);
                }
                _ = ticks.tick() => self.progress.show(self.summary.imported),
                count = items.recv_many(&mut received, MAX_ITEMS), if needs_items => {
                    if count == 0 {
                        self.stop(CliError::new(Exit::Failed, "the reader failed: report this bug"));
                    }
                    waiting.extend(received.drain(..));
                    // Lets timers and connections run, even if no record needs a request.
                    tokio::task::yield_now().await;
                    if count < MIN_BATCH_ITEMS {
                        tokio::time::sleep(BATCH_DELAY).await;
                    }
                }
            }
        }
    }

    fn check_repetition(&mut self, key: u128, origin: &Origin, record: &Record) -> Predecessor {
        // SCAN can list a key twice, which loses nothing.
        let (content, line) = match origin {
            Origin::Line(line) => (record.hash_content() as u32, *line),
            Origin::Key(_) => (0, 0),
        };
        let fingerprint = Fingerprint { key, content, line };
        let (predecessor, repeat) = self.repeats.insert(fingerprint);
        if let Some(repeat) = repeat {
            self.count_repeat(repeat, || format!("{origin}: {}", quote(&record.key)));
        }
        if predecessor == Predecessor::Unknown
            && matches!(origin, Origin::Line(_))
            && !self.args.allow_repeats
            && let Err(error) = self.repeats.spill(fingerprint)
        {
            self.stop(describe_spill_error(&error));
        }
        predecessor
    }

    fn count_spilled_repeats(&mut self) {
        let mut repeats = std::mem::replace(&mut self.repeats, Repeats::new(0));
        let count = |line, repeat| self.count_repeat(repeat, || format!("line {line}: the key"));
        if let Err(error) = repeats.visit_spilled(count) {
            self.stop(describe_spill_error(&error));
        }
    }

    fn count_repeat(&mut self, repeat: Repeat, describe_key: impl Fn() -> String) {
        self.summary.repeated += 1;
        if repeat == Repeat::Different {
            self.displaced += 1;
            if self.displaced <= MAX_REPETITION_NOTES {
                let winner = if self.args.keep_existing { "first" } else { "last" };
                let note = format!("{} is repeated; its {winner} value stays", describe_key());
                self.progress.print_note(note);
            }
        }
    }

    fn count_result(&mut self, origin: &Origin, result: Result<Outcome, StoreError>) {
        match result {
            Ok(Outcome::Imported | Outcome::Rewritten) => self.summary.imported += 1,
            Ok(Outcome::Kept) => self.summary.kept += 1,
            Ok(Outcome::Expired) => self.summary.expired += 1,
            Ok(Outcome::Different(how)) => {
                *self.summary.different.get_or_insert(0) += 1;
                self.progress.print_note(format_args!("{origin} {how}"));
            }
            Err(StoreError::Rejected(cause)) => {
                self.summary.rejected += 1;
                self.progress.print_note(format_args!("{origin}: {cause}"));
            }
            Err(StoreError::Occupied(change)) => {
                let loss = format!("{origin} {change}");
                let advice = "add --yes to do it, or --keep-existing";
                self.stop(CliError::usage(format!("{loss}: {advice}")));
                self.replacement.get_or_insert(loss);
            }
            Err(StoreError::Failed(error)) => {
                self.stop(CliError::new(error.exit, format!("{origin}: {error}")));
            }
        }
    }

    /// The first error stays, except that one in doubt takes its place.
    fn stop(&mut self, error: CliError) {
        match &self.end {
            Some(Err(first)) if first.exit == Exit::InDoubt || error.exit != Exit::InDoubt => {}
            Some(Err(first)) => {
                self.progress.print_note(first);
                self.end = Some(Err(error));
            }
            None | Some(Ok(())) => self.end = Some(Err(error)),
        }
    }

    fn finish(mut self, has_written: bool) -> (Summary, Result<(), CliError>) {
        self.summary.seconds = self.progress.seconds();
        self.summary.complete = matches!(self.end, Some(Ok(())));
        let different = self.summary.different.unwrap_or(0);
        let result = match self.end {
            Some(Err(error)) if has_written => {
                // "Unavailable" would promise that nothing was applied.
                let exit = if error.exit == Exit::Unavailable { Exit::InDoubt } else { error.exit };
                Err(CliError::new(
                    exit,
                    format!("{error}; a part may be stored, repeat the import"),
                ))
            }
            Some(Err(error)) => Err(error),
            _ if self.summary.rejected > 0 => {
                let keys = format_keys(self.summary.rejected);
                let mut text = format!("rejected {keys}: the causes are above");
                if different > 0 {
                    text += &format!("; the cluster also differs in {}", format_keys(different));
                }
                Err(CliError::new(Exit::Data, text))
            }
            _ if different > 0 => {
                let keys = format_keys(different);
                Err(CliError::new(Exit::Data, format!("the cluster differs in {keys}: see above")))
            }
            _ if self.displaced > 0 && !self.args.allow_repeats => Err(CliError::new(
                Exit::Data,
                format!(
                    "keys are repeated with other values, which drops {} of the records: choose a \
                     --key-column that is unique, or for a table the whole primary key as in \
                     --from 'cqlsh(owner key, id key)'; if that loss is right, add --allow-repeats",
                    HumanCount(self.displaced)
                ),
            )),
            _ if self.summary.imported + self.summary.kept == 0 && !self.args.allow_empty => {
                let cause = match self.summary.expired {
                    0 => {
                        "the source has no records: check the program that has written it, or the \
                          database and --match"
                    }
                    _ => {
                        "all records have expired: check their lifetimes and the age of the source"
                    }
                };
                Err(CliError::new(
                    Exit::Data,
                    format!("{cause}; if that is right, add --allow-empty"),
                ))
            }
            _ => Ok(()),
        };
        (self.summary, result)
    }
}

fn describe_spill_error(error: &std::io::Error) -> CliError {
    CliError::local("cannot look for repeated keys with a temporary file in TMPDIR", error)
}
