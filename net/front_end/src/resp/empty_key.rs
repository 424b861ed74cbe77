//! Redis allows the empty key, and no node stores it. A command that cannot create it finds it absent.

use coronet_ring::consensus::{Action, Draft};
use coronet_wire::Mutation;

use super::command::{Command, ReadReply};
use super::data_types::TypedCommand;
use super::rename::NO_KEY_ERROR;
use super::reply::Encoder;
use super::transaction::to_atomic_step;

pub(super) const EMPTY_KEY_ERROR: &str = "UNSUPPORTED ERR the key is empty: use at least 1 byte";

impl Command<'_> {
    #[cold]
    pub(super) fn can_name_empty_key(&self) -> bool {
        match self {
            Command::Read { reply, .. } => *reply != ReadReply::Siblings,
            // The commands of a batch were checked when they were queued.
            Command::Many { .. } | Command::Combine { .. } | Command::Batch { .. } => true,
            Command::Rename { to, .. } => !to.is_empty(),
            Command::Update { update, .. } => update.value.is_none(),
            Command::Conditional { write, .. } => write
                .to_step()
                .is_some_and(|step| matches!(step.write.action, Action::Delete | Action::Touch)),
            Command::Typed { command, .. } => match &**command {
                TypedCommand::Query(_) => true,
                TypedCommand::Mutate(mutate) => {
                    Mutation::decode(&mutate.mutation).is_ok_and(|it| it.is_removal())
                }
            },
            _ => false,
        }
    }
}

/// The reply to a command that reads no other key. `now`: milliseconds since the Unix epoch.
#[cold]
pub(super) fn encode_miss(command: Command<'_>, now: u64, is_resp3: bool) -> Vec<u8> {
    let mut reply = Vec::new();
    let encoder = &mut Encoder { out: &mut reply, is_resp3 };
    match command {
        Command::Batch { batch, .. } => batch.write_results(Draft::default(), now, encoder),
        command => match to_atomic_step(command) {
            Some(step) => step.run(&mut Draft::default(), now, true, encoder),
            None => encoder.write_error(NO_KEY_ERROR), // of RENAME
        },
    }
    reply
}
