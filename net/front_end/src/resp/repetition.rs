//! Judges whether a client may send a transaction again after any part of it has been applied.
//!
//! The repetition must leave the data of a single run, and read what that run would have read: the
//! error of the first attempt has none of its replies. Only the counts that writes return may differ.

use std::collections::BTreeMap;

use super::atomic::WriteReply;
use super::command::{Command, ManyKeys, NewExpiry, ReadReply, Update};
use super::data_types::TypedCommand;
use super::decode::{decode_named, find_name};
use super::transaction::QueuedCommand;
use crate::queue::KeyUse;

/// What a repeatable command does to each of its keys, or to all keys if it names none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    ReadValue,
    /// Reads the expiry, and possibly the value.
    ReadExpiry,
    /// Leaves nothing of the old value and its expiry.
    Replace,
    /// Creates the key, or changes it and retains its expiry.
    Add,
    /// Takes members or fields away; the key ends with the last one.
    Remove,
    /// Changes the expiry if the key exists.
    Expire,
}

/// What the commands so far have done to a key.
#[derive(Debug, Clone, Copy, Default)]
struct KeyHistory {
    /// The following commands find the same in each attempt.
    is_replaced: bool,
    is_surely_present: bool,
    reader: Option<&'static str>,
    expiry_reader: Option<&'static str>,
    expiry_writer: Option<&'static str>,
}

impl KeyHistory {
    /// The error names an earlier command that would act differently in a repetition.
    fn record_effect(&mut self, name: &'static str, effect: Effect) -> Result<(), &'static str> {
        let disturbed = match effect {
            _ if self.is_replaced => return Ok(()),
            Effect::ReadValue | Effect::ReadExpiry => None,
            Effect::Expire => self.expiry_reader,
            Effect::Add => self.reader.or(self.expiry_writer.filter(|_| !self.is_surely_present)),
            Effect::Replace | Effect::Remove => self.reader,
        };
        match effect {
            Effect::ReadValue => self.reader = Some(name),
            Effect::ReadExpiry => (self.reader, self.expiry_reader) = (Some(name), Some(name)),
            Effect::Replace => self.is_replaced = true,
            Effect::Add => self.is_surely_present = true,
            Effect::Remove => self.is_surely_present = false,
            Effect::Expire => self.expiry_writer = Some(name),
        }
        disturbed.map_or(Ok(()), Err)
    }
}

/// The error is the reason, as a part of a sentence. `now`: milliseconds since the Unix epoch.
pub(super) fn check_repetition(commands: &[QueuedCommand], now: u64) -> Result<(), String> {
    let mut keys = BTreeMap::<Vec<u8>, KeyHistory>::new();
    let (mut last_listing, mut last_read) = (None, None);
    for args in commands.iter().map(QueuedCommand::arguments) {
        let Ok(name) = find_name(args) else { continue };
        let Ok(command) = decode_named(name, args, now) else { continue };
        let effects = list_effects(&command, now).ok_or_else(|| {
            format!("its {name} is an increment, a condition, a script or a rename")
        })?;
        for &effect in effects {
            let is_read = matches!(effect, Effect::ReadValue | Effect::ReadExpiry);
            let mut disturbed = None;
            match (command.is_barrier(), effect) {
                (true, Effect::Replace) => disturbed = last_read,
                (true, _) => last_listing = Some(name),
                (false, Effect::Replace | Effect::Add | Effect::Remove) => disturbed = last_listing,
                (false, _) => {}
            }
            if is_read {
                last_read = Some(name);
            }
            command.for_each_key(|key| {
                let history = keys.entry(key.to_vec()).or_default();
                disturbed = disturbed.or(history.record_effect(name, effect).err());
            });
            if let Some(earlier) = disturbed {
                return Err(format!("its {name} changes what its earlier {earlier} has found"));
            }
        }
    }
    Ok(())
}

/// `None` if the command must not be applied twice even by itself.
fn list_effects(command: &Command<'_>, now: u64) -> Option<&'static [Effect]> {
    Some(match command {
        Command::Conditional { .. }
        | Command::Batch { .. }
        | Command::Rename { .. }
        | Command::Rewrite { .. } => return None,
        Command::Put { context, .. } if !context.is_empty() => return None,
        Command::Script(script) if script.can_write() => return None,
        Command::Script(script) if script.key.is_some() => &[Effect::ReadExpiry],
        Command::Read { reply: ReadReply::TimeToLive(_) | ReadReply::ExpiryTime(_), .. } => {
            &[Effect::ReadExpiry]
        }
        Command::Read { .. }
        | Command::Many { kind: ManyKeys::Values | ManyKeys::Count, .. }
        | Command::Combine { .. }
        | Command::Scan(_)
        | Command::CountKeys
        | Command::Keys(_) => &[Effect::ReadValue],
        Command::Write { .. }
        | Command::Put { .. }
        | Command::WriteMany(_)
        | Command::Many { kind: ManyKeys::Delete, .. }
        | Command::Flush { .. } => &[Effect::Replace],
        Command::Update { update, .. } => list_update_effects(update, now),
        Command::Typed { command, .. } => match &**command {
            TypedCommand::Query(_) => &[Effect::ReadValue],
            TypedCommand::Mutate(mutate) if mutate.key_use == KeyUse::Increment => return None,
            TypedCommand::Mutate(mutate) if mutate.is_removal => &[Effect::Remove],
            TypedCommand::Mutate(_) => &[Effect::Add],
        },
        Command::Script(_) | Command::Select(_) | Command::Watch { .. } | Command::Session => &[],
    })
}

/// An expiry in the past deletes the key.
fn list_update_effects(update: &Update, now: u64) -> &'static [Effect] {
    let is_past = matches!(update.expiry, NewExpiry::At(timeout) if timeout.at.0 <= now);
    match (update.reply == WriteReply::OldValue, is_past) {
        _ if update.value.is_some() => &[Effect::Add],
        (true, true) => &[Effect::ReadValue, Effect::Replace],
        (true, false) => &[Effect::ReadValue, Effect::Expire],
        (false, true) => &[Effect::Replace],
        (false, false) => &[Effect::Expire],
    }
}
