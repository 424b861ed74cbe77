//! What a connection does with its transaction: it queues the commands, and
//! starts them at EXEC.

use coronet_ring::key_hash;

use super::RespConnection;
use crate::RequestQueue;
use crate::queue::KeyUse;
use crate::resp::arguments::Arguments;
use crate::resp::command::Command;
use crate::resp::decode::decode_command;
use crate::resp::key_by_key::Part;
use crate::resp::reply::Encoder;
use crate::resp::script::{Caller, ScriptCommand};
use crate::resp::transaction::{QUEUED, Transaction};
use crate::resp::{NodeState, table};

impl RespConnection {
    pub(super) fn queue_command(&mut self, args: Arguments<'_>, now: u64, output: &mut Vec<u8>) {
        let command = decode_command(args, now).ok();
        let sizes = command.iter().try_for_each(|command| self.check_sizes(command));
        let Some(transaction) = &mut self.session.transaction else { return };
        let max_bytes = self.command_limits.command;
        match sizes.and_then(|()| transaction.queue_command(args, command.as_ref(), max_bytes)) {
            Ok(()) => self.pipeline.push_reply(output, |out| out.extend_from_slice(QUEUED)),
            Err(error) => {
                transaction.abort();
                self.name = table::find_label(&args.read_keyword(0));
                self.refuse_command(&error, output);
            }
        }
    }

    /// EXEC. Returns false while it waits; it is then read again after the next reply.
    pub(super) fn execute_transaction(
        &mut self,
        node: &NodeState<'_>,
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) -> bool {
        let Some(mut transaction) = self.session.transaction.take() else { return true };
        self.name = "EXEC";
        if let Some(key) = transaction.find_batch_key() {
            if self.pipeline.has_conflict(key_hash(key), KeyUse::Update, false)
                || (transaction.needs_runner() && !self.pipeline.has_room_for_script())
            {
                self.session.transaction = Some(transaction);
                return false;
            }
            if transaction.needs_runner() {
                self.start_steps((&transaction, key), node, to_node, output);
                return true;
            }
            match transaction.build_batch(&mut self.session, node).map(Box::new) {
                Ok(batch) => {
                    let (id, is_next) = (self.pipeline.next_request_id(), self.pipeline.is_empty());
                    let command = Command::Batch { key, batch };
                    let is_started = self.start_command(command, false, node, to_node, output);
                    if is_next
                        && transaction.has_only_confirmations(output)
                        && let Some(batch) = self.pipeline.find_batch(id)
                    {
                        batch.confirmations.append(output);
                    }
                    return is_started;
                }
                Err(error) => self.refuse_command(&error, output),
            }
            return true;
        }
        let max_value = self.limits.max_value as usize;
        let now = node.context.now / 1000;
        let run = match transaction.run_key_by_key(self.transactions, max_value, now) {
            Ok(run) => run,
            Err(error) => {
                self.refuse_command(&error, output);
                return true;
            }
        };
        while self.pipeline.is_empty() {
            let mut reply = Vec::new();
            let is_started = match run.start_part(now, self.session.is_resp3) {
                Some(Part::Command(args)) => self.run_command(args, node, to_node, &mut reply),
                Some(Part::Key(command)) => {
                    self.start_command(command, false, node, to_node, &mut reply)
                }
                None => {
                    let is_resp3 = self.session.is_resp3;
                    self.pipeline
                        .push_reply(output, |out| run.write_reply(&mut Encoder { out, is_resp3 }));
                    return true;
                }
            };
            debug_assert!(is_started, "a command waits although none is pending");
            if self.pipeline.is_empty() {
                run.finish_part(vec![reply]);
            }
        }
        self.session.transaction = Some(transaction);
        false
    }

    /// Starts a transaction on `key` that needs a runner.
    fn start_steps(
        &mut self,
        (transaction, key): (&Transaction, &[u8]),
        node: &NodeState<'_>,
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) {
        let (is_resp3, max_bytes) = (self.session.is_resp3, self.limits.max_value as usize);
        let caller = Caller { scripts: node.scripts, is_resp3, max_bytes };
        match transaction.build_steps(&mut self.session, node, &caller) {
            Ok(steps) => {
                let script = ScriptCommand::from_steps(key, &steps, transaction.watched());
                let command = Command::Script(Box::new(script));
                let is_started = self.start_command(command, false, node, to_node, output);
                debug_assert!(is_started, "the steps wait although they have their turn");
            }
            Err(error) => self.refuse_command(&error, output),
        }
    }
}
