//! Turns a decoded command into its task and its first requests.

use coronet_ring::consensus::Condition;
use coronet_ring::data_types::{Outline, Selection};
use coronet_ring::key_hash;
use coronet_wire::Quorum;
use coronet_wire::codec::PutBody;

use super::RespConnection;
use crate::RequestQueue;
use crate::resp::NodeState;
use crate::resp::atomic::AtomicWrite;
use crate::resp::command::{Command, ManyKeys};
use crate::resp::data_types::TypedCommand;
use crate::resp::empty_key::encode_miss;
use crate::resp::flush::FlushTask;
use crate::resp::keys::KeysTask;
use crate::resp::rename::RenameTask;
use crate::resp::requests::{Requests, WriteOptions};
use crate::resp::scan::{KeyCount, Scan};
use crate::resp::script::{Caller, ScriptCommand};
use crate::resp::select::{SelectTask, list_databases};
use crate::resp::sets::CombineTask;
use crate::resp::share::Share;
use crate::resp::task::{ManyTask, Task};
use crate::resp::update::UpdateTask;
use crate::resp::view::Topic;

impl RespConnection {
    /// Appends the first requests of a command. The error is the encoded reply of one that has none.
    pub(super) fn start_task(
        &mut self,
        mut command: Command<'_>,
        is_explained: bool,
        node: &NodeState<'_>,
        to_node: &mut RequestQueue,
    ) -> Result<Task, Vec<u8>> {
        command.set_seed(|| key_hash(&self.tokens.next()));
        let caller = || Caller {
            scripts: node.scripts,
            is_resp3: self.session.is_resp3,
            max_bytes: self.limits.max_value as usize,
        };
        let find_view = || (node.find_view)(Topic::Shares);
        let choose_share = || match &self.cluster_client {
            Some(client) if let Some(view) = find_view() => client.choose_listed_share(&view),
            _ => Share::WHOLE,
        };
        let mut requests = Requests {
            to_node,
            tokens: &mut self.tokens,
            now: node.context.now,
            is_explained,
            keyspace: self.session.keyspace,
        };
        let first_id = self.pipeline.next_request_id();
        let find_order = || (node.find_order)(self.session.keyspace);
        let task = match command {
            Command::Read { key: [], .. }
            | Command::Update { key: [], .. }
            | Command::Typed { key: [], .. }
            | Command::Conditional { key: [], .. }
            | Command::Batch { key: [], .. }
            | Command::Rename { from: [], .. } => {
                return Err(encode_miss(command, requests.now / 1000, self.session.is_resp3));
            }
            Command::Many { ref keys, .. } if keys.iter().all(|key| key.is_empty()) => {
                return Err(encode_miss(command, requests.now / 1000, self.session.is_resp3));
            }
            Command::Read { key, reply, r } => {
                match reply.find_range() {
                    Some(range) => requests.send_outline_get(first_id, key, range),
                    None => requests.send_get(first_id, key, r),
                }
                Task::Read(reply)
            }
            Command::Write { key, value, expiry } => {
                let options = WriteOptions { expiry, ..WriteOptions::default() };
                requests.send_put(first_id, PutBody { key, context: &[], value }, options);
                Task::Write
            }
            Command::Put { key, value, context, w } => {
                let options = WriteOptions { w, ..WriteOptions::default() };
                requests.send_put(first_id, PutBody { key, context: &context, value }, options);
                Task::Put
            }
            Command::Update { key, update } => match find_order() {
                Some(order) => {
                    let write = AtomicWrite::from_update(&update);
                    Task::start_conditional(first_id, key, write, order.w, &mut requests)
                }
                None => {
                    let mut update = UpdateTask::new(key, update);
                    update.read_key(first_id, &mut requests);
                    Task::Update(Box::new(update))
                }
            },
            Command::Typed { key, command } => match *command {
                TypedCommand::Query(query) => {
                    requests.send_selective_get(first_id, key, &query.encode_selection());
                    Task::Query(Box::new(query))
                }
                TypedCommand::Mutate(mutate)
                    if self.session.watch.needs_probe(requests.keyspace, key, &mutate.mutation) =>
                {
                    requests.send_linearizable_get(first_id, key);
                    Task::Probe(Some(Box::new(mutate)))
                }
                TypedCommand::Mutate(mutate) => {
                    mutate.send_request(first_id, &mut requests);
                    Task::Mutate(Box::new(mutate))
                }
            },
            Command::Conditional { key, write } => {
                Task::start_conditional(first_id, key, write, Quorum::DEFAULT, &mut requests)
            }
            Command::Batch { key, batch } => Task::start_batch(first_id, key, batch, &mut requests),
            Command::Watch { key } => {
                requests.send_linearizable_get(first_id, key);
                Task::Watch(key.into())
            }
            Command::Keys(pattern) => {
                let keys = KeysTask::new(pattern, choose_share());
                keys.request_page(first_id, &[], &mut requests);
                Task::Keys(Box::new(keys))
            }
            Command::Flush { has_all_databases } => {
                let keyspaces = if has_all_databases {
                    list_databases().collect()
                } else {
                    vec![requests.keyspace]
                };
                let flush = FlushTask::new(keyspaces);
                flush.request_page(first_id, &mut requests);
                Task::Flush(Box::new(flush))
            }
            Command::Rename { from, to } => {
                let w = find_order().map_or(Quorum::DEFAULT, |order| order.w);
                let mut rename = RenameTask::new(from, to, w, self.limits.max_value as usize);
                rename.read_old_key(first_id, &mut requests);
                Task::Rename(Box::new(rename))
            }
            Command::Combine { keys, operation } => {
                requests.send_gets(first_id, &keys, &[]);
                Task::Combine(Box::new(CombineTask::start(operation, &keys)))
            }
            Command::Select(database) => {
                let select = SelectTask::new(database);
                // Even if it fails: the rest of a pipeline must not reach the previous database.
                self.session.keyspace = select.keyspace();
                select.send_request(first_id, &mut requests);
                Task::Select(Box::new(select))
            }
            Command::Many { mut keys, kind: ManyKeys::Delete }
                if let Some(order) = find_order() =>
            {
                keys.retain(|key| !key.is_empty());
                for (id, key) in (first_id..).zip(&keys) {
                    requests.send_delete_if(id, key, Condition::Present, order.w);
                }
                Task::Many(Box::new(ManyTask::delete_in_order(&keys, order.w)))
            }
            Command::Many { keys, kind } => {
                let outline = Selection::encode_outline(Outline::NO_BYTES);
                requests.send_gets(
                    first_id,
                    &keys,
                    if kind == ManyKeys::Values { &[] } else { &outline },
                );
                Task::Many(Box::new(ManyTask::read(kind, &keys)))
            }
            Command::WriteMany(writes) => {
                for (id, (key, value)) in (first_id..).zip(&writes) {
                    let put = PutBody { key, context: &[], value };
                    requests.send_put(id, put, WriteOptions::default());
                }
                Task::Many(Box::new(ManyTask::write(writes.len())))
            }
            Command::Scan(options) => {
                let share = if options.cursor == 0 { choose_share() } else { Share::WHOLE };
                let scan =
                    Scan::new(options, self.partitions, share).ok_or(b"-ERR invalid cursor\r\n")?;
                scan.request_first_page(first_id, &mut requests);
                Task::Scan(Box::new(scan))
            }
            Command::CountKeys => {
                let share = match &mut self.cluster_client {
                    Some(client) if let Some(view) = find_view() => {
                        client.choose_counted_share(&view)?
                    }
                    _ => Share::WHOLE,
                };
                let count = KeyCount::new(self.partitions, share);
                count.request_page(first_id, &[], &mut requests);
                Task::CountKeys(count)
            }
            Command::Script(script) => script.start(first_id, &caller(), &mut requests)?,
            Command::Rewrite { key, rewrite, words } => {
                let selection = rewrite.encode_selection(|| key_hash(&requests.tokens.next()));
                ScriptCommand::from_words(key, words, &selection).start(
                    first_id,
                    &caller(),
                    &mut requests,
                )?
            }
            Command::Session => return Err(b"-FAILED ERR no request: report this bug\r\n".into()),
        };
        Ok(task)
    }
}
