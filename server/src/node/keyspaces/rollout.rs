//! Sends keyspace definitions to the data cores and replies to clients once all cores serve them.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::codec::{KeyspaceInfo, KeyspaceReply};
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::{CoreId, KeyspaceId, Topology};

use super::settings::{resolve_definition, to_keyspace_info};
use crate::node::message::{DefinitionResult, ReplyAddress};
use crate::node::{CoreMessage, NodeEnv};

/// Pause before a definition is sent again to a core that has not applied it.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time a client waits for the disk and the cores.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

pub fn reply_keyspaces<E: NodeEnv>(env: &E, to: ReplyAddress, keyspaces: Vec<KeyspaceInfo>) {
    to.send_ok(env, |body| KeyspaceReply { keyspaces }.write(body));
}

/// Numbers the saves of a state file, so that a client gets its reply only after a save that
/// includes its change.
#[derive(Debug, Default)]
pub struct SaveTracker {
    has_changes: bool,
    last_started: u64,
    state: Rc<Cell<SaveState>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct SaveState {
    last_durable: u64,
    is_in_progress: bool,
}

impl SaveTracker {
    /// Requests a save and returns its number.
    pub fn request_save(&mut self) -> u64 {
        self.has_changes = true;
        self.last_started + 1
    }

    /// Starts a save, unless there is nothing to save or another save is in progress. The caller
    /// reports its end to [`Save::finish`].
    pub fn start_save(&mut self) -> Option<Save> {
        let state = self.state.get();
        if !self.has_changes || state.is_in_progress {
            return None;
        }
        self.has_changes = false;
        self.last_started += 1;
        self.state.set(SaveState { is_in_progress: true, ..state });
        Some(Save { number: self.last_started, state: Rc::clone(&self.state) })
    }

    /// Requests a save if the latest one has failed.
    pub fn retry_failed_save(&mut self) {
        let state = self.state.get();
        self.has_changes |= !state.is_in_progress && state.last_durable < self.last_started;
    }

    pub fn last_durable(&self) -> u64 {
        self.state.get().last_durable
    }
}

/// A save in progress.
#[derive(Debug)]
pub struct Save {
    number: u64,
    state: Rc<Cell<SaveState>>,
}

impl Save {
    /// Whether the previous save has failed.
    pub fn is_retry(&self) -> bool {
        self.state.get().last_durable + 1 < self.number
    }

    pub fn finish(self, is_durable: bool) {
        let previous = self.state.get().last_durable;
        let last_durable = if is_durable { self.number } else { previous };
        self.state.set(SaveState { last_durable, is_in_progress: false });
    }
}

/// In the description of a keyspace: the version of the definition that a core serves and has stored.
pub const STORED_VERSION: &str = "version";

/// The current definition of a keyspace and the cores that do not serve it yet.
struct Deployment {
    definition: KeyspaceDefinition,
    pending_cores: BTreeSet<CoreId>,
    /// The latest reason why a core could not apply the definition.
    error: Option<String>,
}

struct WaitingClient {
    reply_to: ReplyAddress,
    keyspace: KeyspaceId,
    save: u64,
    deadline: Nanos,
}

pub struct Rollout<E: NodeEnv> {
    env: E,
    cores: u16,
    deployments: BTreeMap<KeyspaceId, Deployment>,
    /// Definitions that are not known to be on disk, each with its save from the next tick on.
    unsaved: BTreeMap<KeyspaceId, Option<u64>>,
    clients: Vec<WaitingClient>,
    /// `None` while all cores serve all keyspaces.
    next_resend: Option<Nanos>,
}

impl<E: NodeEnv> Rollout<E> {
    /// `cores` is the number of data cores.
    pub fn new(env: E, cores: u16) -> Self {
        Rollout {
            env,
            cores,
            deployments: BTreeMap::new(),
            unsaved: BTreeMap::new(),
            clients: Vec::new(),
            next_resend: None,
        }
    }

    /// Sends a definition to all data cores, and again every second until they serve it.
    pub fn deploy_definition(&mut self, definition: KeyspaceDefinition) {
        let pending_cores: BTreeSet<CoreId> = (0..self.cores).map(CoreId).collect();
        let deployment = Deployment { definition, pending_cores, error: None };
        deployment.send_definition(&self.env);
        self.next_resend.get_or_insert(self.env.now().after(RESEND_INTERVAL));
        self.unsaved.insert(deployment.definition.id(), None);
        self.deployments.insert(deployment.definition.id(), deployment);
    }

    pub fn on_keyspace_defined(&mut self, result: DefinitionResult) {
        let Some(deployment) = self.deployments.get_mut(&result.keyspace) else { return };
        if deployment.definition.version != result.version {
            return; // a newer definition is on its way to the core
        }
        match result.error {
            None => {
                deployment.pending_cores.remove(&result.core);
            }
            Some(error) => {
                let core = result.core;
                let name = &deployment.definition.name;
                if deployment.error.as_ref() != Some(&error) {
                    self.env.log(&format!(
                        "{core} cannot serve keyspace {name}: {error}; retrying; clients cannot \
                         use the keyspace on this core until then; check the disk and the \
                         keyspace's settings"
                    ));
                }
                deployment.error = Some(error);
            }
        }
    }

    /// Replies to the client once all cores serve the keyspace and `save` is durable.
    pub fn reply_when_served(&mut self, reply_to: ReplyAddress, keyspace: KeyspaceId, save: u64) {
        let deadline = self.env.now().after(REPLY_TIMEOUT);
        self.clients.push(WaitingClient { reply_to, keyspace, save, deadline });
    }

    fn announce_saves(&mut self, saves: &SaveTracker) {
        let latest = saves.last_started + u64::from(saves.has_changes);
        let is_saved =
            |_: &_, save: &mut Option<u64>| *save.get_or_insert(latest) <= saves.last_durable();
        for (keyspace, _) in self.unsaved.extract_if(.., is_saved) {
            let version = self.deployments.get(&keyspace).map_or(0, |it| it.definition.version);
            for core in (0..self.cores).map(CoreId) {
                self.env.send(core, CoreMessage::DefinitionStored { keyspace, version });
            }
        }
    }

    pub fn tick(&mut self, saves: &SaveTracker, topology: Option<&Topology>) {
        self.announce_saves(saves);
        let now = self.env.now();
        if self.next_resend.is_some_and(|due| now >= due) {
            let is_pending = self.deployments.values().any(|it| !it.pending_cores.is_empty());
            self.next_resend = is_pending.then(|| now.after(RESEND_INTERVAL));
            self.deployments.values().for_each(|deployment| deployment.send_definition(&self.env));
        }
        let env = &self.env;
        let deployments = &self.deployments;
        self.clients.retain(|client| {
            let Some(deployment) = deployments.get(&client.keyspace) else { return false };
            if deployment.pending_cores.is_empty() && client.save <= saves.last_durable() {
                let definition = resolve_definition(&deployment.definition, topology);
                let keyspaces = vec![to_keyspace_info(&definition)];
                reply_keyspaces(env, client.reply_to, keyspaces);
                return false;
            }
            if now < client.deadline {
                return true;
            }
            let timeout = "a core or the disk did not finish within 8 s; the change is still \
                           being applied: repeat the request";
            let error = deployment.error.as_deref().unwrap_or(timeout);
            client.reply_to.send_error(env, ErrorCode::Internal, error);
            false
        });
    }
}

impl Deployment {
    fn send_definition<E: NodeEnv>(&self, env: &E) {
        for core in &self.pending_cores {
            env.send(*core, CoreMessage::DefineKeyspace(Box::new(self.definition.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_save_is_retried_until_one_succeeds() {
        let mut saves = SaveTracker::default();
        saves.request_save();
        for is_second in [false, true] {
            let save = saves.start_save().unwrap();
            assert_eq!(save.is_retry(), is_second);
            save.finish(is_second);
            saves.retry_failed_save();
        }
        assert!(saves.start_save().is_none());
    }
}
