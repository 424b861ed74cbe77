//! The keyspaces that this core serves.
//!
//! Definitions come from the control core. Until a definition has arrived, the core refuses
//! requests for the keyspace, because it cannot determine whether a key exists.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use coronet_front_end::is_database;
use coronet_lsm::env::TaskClass;
use coronet_lsm::{CompactionPolicy, Engine, Keyspace, KeyspaceOptions, Millis, ScanOptions};
use coronet_net::{ErrorCode, Quorum, RequestHeader};
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::resolve::Conflicts;
use coronet_ring::keyspace::{DEFAULT_NAME, KeyspaceDefinition};
use coronet_ring::{Expiry, KeyspaceId, PartitionId, Replication};

use super::client_data::ClientData;
use super::feed::{FeedLogs, interrupt_feed, switch_off_feed};
use super::formats::{prepare_tree, propose_policy};
use super::incomplete::IncompletePartitions;
use super::reader::TreeReader;
use super::sums::scramble_sums;
use crate::node::counters::{ClientStats, add};
use crate::node::keyspaces::{EngineSettings, is_linearizable, read_quorums};
use crate::node::map::{Map, new_map};
use crate::node::message::DefinitionResult;
use crate::node::shard::context::{Context, QuorumDefaults};
use crate::node::shard::error::RequestError;
use crate::node::{ControlMessage, NodeEnv};

/// A keyspace and the LSM tree with its objects.
pub(in crate::node::shard) struct OpenKeyspace<E: NodeEnv> {
    pub id: KeyspaceId,
    pub name: String,
    /// See [`KeyspaceDefinition::generation`].
    pub generation: u64,
    /// Of the definition; 0 without one.
    pub version: u64,
    pub tree: TreeReader<E>,
    /// N of the definition; the topology may override it.
    pub n: u8,
    /// Default R and W; `None`: a majority of the replicas.
    pub quorums: Option<(u8, u8)>,
    pub conflicts: Conflicts,
    pub settings: EngineSettings,
    pub feed: Option<Rc<FeedLogs<E>>>,
    /// Outlasts changes of the definition.
    pub client_data: Rc<ClientData>,
}

impl<E: NodeEnv> OpenKeyspace<E> {
    pub fn replication(&self) -> Replication {
        Replication::new(self.id, self.n)
    }

    /// Whether the engine may have dropped an object because of its age or the size of the
    /// keyspace. `expiry` is the expiry of a sibling of the object, if known.
    pub(super) fn can_have_dropped(&self, expiry: Option<Expiry>, now: Millis) -> bool {
        let is_undated = self.settings.dating.is_some() && expiry == Some(Expiry::NEVER);
        (is_undated || self.tree.policy().max_bytes().is_some()) && !seeded(Bug::DropTakenForLoss)
            || expiry.map_or(self.settings.ttl.is_some(), |expiry| expiry.has_passed(now.0))
    }

    pub fn quorum_defaults(&self) -> QuorumDefaults {
        QuorumDefaults { n: self.n, quorums: self.quorums }
    }

    /// Whether all requests for a key have one order.
    #[inline]
    pub fn is_linearizable(&self, context: &Context<E>) -> bool {
        self.settings.is_linearizable
            || (context.resp_settings().has_linearizable_databases && is_database(&self.name))
    }

    /// Whether a request goes to a proposer although it has not asked for that.
    #[inline]
    pub fn needs_round(
        &self,
        context: &Context<E>,
        header: &RequestHeader,
        is_redis: bool,
    ) -> bool {
        let named = || if header.op.is_write() { header.w } else { header.r };
        self.is_linearizable(context)
            || (is_redis && !context.is_alone() && self.can_order_redis(context, named()))
    }

    /// Whether nobody has chosen availability for a Redis command that names this R or W.
    pub fn can_order_redis(&self, context: &Context<E>, named: Quorum) -> bool {
        let replicas = context.count_replicas(self.replication());
        !context.resp_settings().is_available
            && self.conflicts != Conflicts::LastWriteWins
            && !self.quorum_defaults().is_below_majority(named, replicas)
            && !seeded(Bug::RedisIsPlain)
    }

    /// Whether concurrent writes of a key may be stored as one. A feed reports each of them.
    pub fn can_combine_writes(&self) -> bool {
        self.settings.feed_bytes.is_none() || seeded(Bug::FeedOmitsCombinedWrites)
    }
}

/// Stays equal only while the entries, sums and N of a keyspace do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node::shard) struct KeyspaceStamp {
    /// A keyspace that is dropped and created again counts its changes from 0.
    removals: u64,
    changes: u64,
    n: u8,
}

pub(super) fn to_engine_id(id: KeyspaceId) -> coronet_lsm::KeyspaceId {
    coronet_lsm::KeyspaceId(id.0)
}

#[derive(PartialEq, Eq)]
enum Deletion {
    Pending,
    Durable,
}

pub(in crate::node::shard) struct Keyspaces<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: Engine<E>,
    incomplete: Rc<IncompletePartitions<E>>,
    /// The default keyspace is always open, and its requests need no hash lookup.
    default: RefCell<Rc<OpenKeyspace<E>>>,
    others: RefCell<Map<u32, Rc<OpenKeyspace<E>>>>,
    dropped: RefCell<BTreeMap<KeyspaceId, Deletion>>,
    /// Definitions to apply, in the order of arrival.
    queue: RefCell<VecDeque<KeyspaceDefinition>>,
    is_applying: Cell<bool>,
    /// The versions of the definitions on this node's disk.
    stored_versions: RefCell<BTreeMap<KeyspaceId, u64>>,
    /// The first tick prepares the default tree, which opens without a definition.
    is_default_prepared: Cell<bool>,
    had_linearizable: Cell<bool>,
    removals: Cell<u64>,
    /// Bytes that clients have written to keyspaces that were dropped since.
    dropped_client_bytes: Cell<u64>,
}

impl<E: NodeEnv> Keyspaces<E> {
    /// Opens the default keyspace, which has the configured N until it is defined; the others
    /// follow with their definitions.
    pub(super) fn new(
        context: &Rc<Context<E>>,
        engine: Engine<E>,
        incomplete: &Rc<IncompletePartitions<E>>,
    ) -> coronet_lsm::Result<Self> {
        let id = KeyspaceId::DEFAULT;
        let tree = TreeReader::new(engine.keyspace(to_engine_id(id))?);
        propose_policy(context, tree.writable());
        let n = context.config().replicas;
        let conflicts = Conflicts::default();
        let settings = EngineSettings::default();
        let name = DEFAULT_NAME.to_owned();
        let default = OpenKeyspace {
            id,
            name,
            generation: 0,
            version: 0,
            tree,
            n,
            quorums: None,
            conflicts,
            settings,
            feed: None,
            client_data: Rc::default(),
        };
        Ok(Keyspaces {
            context: Rc::clone(context),
            engine,
            incomplete: Rc::clone(incomplete),
            default: RefCell::new(Rc::new(default)),
            others: RefCell::new(new_map()),
            dropped: RefCell::default(),
            queue: RefCell::default(),
            is_applying: Cell::new(false),
            stored_versions: RefCell::default(),
            is_default_prepared: Cell::new(false),
            had_linearizable: Cell::new(false),
            removals: Cell::new(0),
            dropped_client_bytes: Cell::new(0),
        })
    }

    /// Follows the first copy of a keyspace on another node.
    pub(super) fn tick(&self) {
        if self.is_applying() {
            return;
        }
        for keyspace in self.all() {
            if self.context.replica_sets().has_other_copies(PartitionId(0), keyspace.replication())
            {
                keyspace.keep_summaries();
            }
        }
        if !self.is_default_prepared.replace(true) {
            let default = Rc::clone(&self.default.borrow());
            self.context.env().spawn(TaskClass::Background, async move {
                // Fails only if the engine closes.
                let _ = prepare_tree(default.tree.writable()).await;
            });
        }
    }

    fn enqueue_definition(&self, definition: KeyspaceDefinition) {
        self.had_linearizable.update(|had| had || is_linearizable(&definition));
        self.update_open_keyspace(&definition);
        self.queue.borrow_mut().push_back(definition);
    }

    fn pop_definition(&self) -> Option<KeyspaceDefinition> {
        self.queue.borrow_mut().pop_front()
    }

    /// Applies all that requests depend on at once, because those that arrive after the definition
    /// must follow it. The engine's settings take a write to disk.
    fn update_open_keyspace(&self, definition: &KeyspaceDefinition) {
        let is_same = |open: &Rc<OpenKeyspace<E>>| {
            !definition.dropped && open.generation == definition.generation()
        };
        let Some(open) = self.get(definition.id()).filter(is_same) else { return };
        let Ok(EngineSettings { ttl, dating, feed_bytes, is_linearizable, .. }) =
            EngineSettings::parse(&definition.options)
        else {
            return; // `apply_definition` reports the error
        };
        // Writes must wait for a feed that has run before the start, but not for a new one.
        let is_first = open.quorums.is_none();
        let feed_bytes = if is_first { feed_bytes } else { open.settings.feed_bytes };
        self.serve(OpenKeyspace {
            name: open.name.clone(),
            version: definition.version,
            tree: open.tree.clone(),
            n: definition.n,
            quorums: Some(read_quorums(definition)),
            conflicts: definition.conflicts,
            settings: EngineSettings {
                ttl,
                dating,
                feed_bytes,
                is_linearizable,
                ..open.settings.clone()
            },
            feed: open.feed.clone(),
            client_data: Rc::clone(&open.client_data),
            ..*open
        });
    }

    fn serve(&self, keyspace: OpenKeyspace<E>) {
        match keyspace.id {
            KeyspaceId::DEFAULT => *self.default.borrow_mut() = Rc::new(keyspace),
            id => drop(self.others.borrow_mut().insert(id.0, Rc::new(keyspace))),
        }
    }

    pub fn record_stored(&self, id: KeyspaceId, version: u64) {
        self.stored_versions.borrow_mut().insert(id, version);
    }

    /// The version of the definition that this core serves, and would serve after a restart.
    pub fn find_lasting_version(&self, keyspace: &OpenKeyspace<E>) -> u64 {
        match seeded(Bug::SwitchNotStored) {
            false => {
                keyspace.version.min(*self.stored_versions.borrow().get(&keyspace.id).unwrap_or(&0))
            }
            true => keyspace.version,
        }
    }

    #[inline(always)]
    pub fn get(&self, id: KeyspaceId) -> Option<Rc<OpenKeyspace<E>>> {
        match id {
            KeyspaceId::DEFAULT => Some(Rc::clone(&self.default.borrow())),
            id => self.others.borrow().get(&id.0).map(Rc::clone),
        }
    }

    /// Stays true until the process ends.
    pub fn can_have_linearizable(&self) -> bool {
        self.had_linearizable.get() || self.context.resp_settings().has_linearizable_databases
    }

    /// Whether some definitions are not served yet.
    pub fn is_applying(&self) -> bool {
        self.is_applying.get()
    }

    pub fn all(&self) -> Vec<Rc<OpenKeyspace<E>>> {
        let mut all = vec![Rc::clone(&self.default.borrow())];
        all.extend(self.others.borrow().values().map(Rc::clone));
        all
    }

    /// All keyspaces, for periodic work that skips those which have not changed.
    pub fn stamp_all(&self) -> Vec<(Rc<OpenKeyspace<E>>, KeyspaceStamp)> {
        let add_stamp = |keyspace: Rc<OpenKeyspace<E>>| {
            let changes = keyspace.tree.writable().count_changes();
            let stamp = KeyspaceStamp { removals: self.count_removals(), changes, n: keyspace.n };
            (keyspace, stamp)
        };
        self.all().into_iter().map(add_stamp).collect()
    }

    /// A request carries only the id, so an unknown keyspace has no name.
    pub fn format_name(&self, id: KeyspaceId) -> String {
        self.get(id).map_or_else(|| format!("(unknown, id {id})"), |open| open.name.to_string())
    }

    #[inline(always)]
    pub fn require_keyspace(&self, id: KeyspaceId) -> Result<Rc<OpenKeyspace<E>>, RequestError> {
        self.get(id).ok_or_else(|| {
            // Without its cluster a node cannot know which keyspaces exist.
            if self.context.topology().is_none() {
                return self.context.refuse_without_placement();
            }
            let text = match self.is_dropped(id) {
                true => format!("the keyspace was dropped (id {id}): use another keyspace"),
                false => format!(
                    "this node has no keyspace with id {id}: create it, or retry if it is new"
                ),
            };
            RequestError::new(ErrorCode::UnknownKeyspace, text)
        })
    }

    pub fn collect_client_stats(&self) -> ClientStats {
        let count = |open: Rc<OpenKeyspace<E>>| (open.tree.id(), open.client_data.snapshot());
        ClientStats {
            keyspaces: self.all().into_iter().map(count).collect(),
            dropped_bytes: self.dropped_client_bytes.get(),
            running_estimates: 0,
        }
    }

    pub fn list_policies(&self) -> BTreeMap<KeyspaceId, CompactionPolicy> {
        self.all().into_iter().map(|open| (open.id, open.tree.policy())).collect()
    }

    pub fn count_removals(&self) -> u64 {
        self.removals.get()
    }

    pub fn is_dropped(&self, id: KeyspaceId) -> bool {
        self.dropped.borrow().contains_key(&id)
    }

    /// Whether the engine may still have objects of this dropped keyspace.
    pub fn is_deleting(&self, id: KeyspaceId) -> bool {
        self.dropped.borrow().get(&id) == Some(&Deletion::Pending)
    }

    /// Stops serving the keyspace, then deletes its data.
    async fn remove(&self, id: KeyspaceId) -> coronet_lsm::Result<()> {
        if let Some(open) = self.others.borrow_mut().remove(&id.0) {
            add(&self.dropped_client_bytes, open.client_data.snapshot().written);
        }
        self.removals.update(|count| count + 1);
        self.dropped.borrow_mut().insert(id, Deletion::Pending);
        for tree in [id.feed_id(), id].map(to_engine_id) {
            if self.engine.keyspaces().await.iter().any(|(known, _)| *known == tree) {
                self.engine.drop_keyspace(tree).await?;
            }
        }
        self.dropped.borrow_mut().insert(id, Deletion::Durable);
        Ok(())
    }

    /// Creates or alters the tree of a keyspace's objects.
    async fn open_tree(
        &self,
        id: KeyspaceId,
        settings: &EngineSettings,
    ) -> coronet_lsm::Result<Keyspace<E>> {
        let id = to_engine_id(id);
        let present = self.engine.keyspaces().await.into_iter().find(|(known, _)| *known == id);
        let cores = self.context.config().cores;
        let with_settings = |options: KeyspaceOptions| KeyspaceOptions {
            max_memtable_bytes: settings.choose_memtable_bytes(cores),
            filter_bits_per_key: settings.filter_bits,
            compression: settings.compression,
            blob_threshold: settings.blob_threshold,
            filter_prefix_bytes: settings.filter_prefix_bytes(),
            ..options
        };
        match present {
            None => {
                let options = with_settings(KeyspaceOptions::default());
                self.engine.create_keyspace(id, options).await?;
            }
            Some((_, options)) => {
                let new_options = with_settings(options.clone());
                if new_options != options {
                    self.engine.alter_keyspace(id, new_options).await?;
                }
            }
        }
        let tree = self.engine.keyspace(id)?;
        propose_policy(&self.context, &tree);
        let old = tree.policy();
        let policy = settings.fit_policy(cores, self.context.config().engine.memtable_bytes);
        if let Some(policy) = policy.filter(|policy| *policy != old) {
            // The sums still cover what the old policy has dropped without an expiry.
            let ends_limit = old.max_bytes().is_some() && policy.max_bytes().is_none();
            if ends_limit || (old.is_fifo() && !policy.is_fifo()) {
                for partition in self.context.own_partitions().map(PartitionId) {
                    scramble_sums(self.context.env(), &tree, partition)?;
                    self.context.env().coop().await;
                }
                self.engine.sync_wal().await?;
            }
            tree.set_policy(policy).await?;
        }
        prepare_tree(&tree).await?;
        Ok(tree)
    }

    /// Creates or alters the keyspace in the engine and serves it, or drops it. Idempotent.
    async fn apply_definition(&self, definition: &KeyspaceDefinition) -> Result<(), String> {
        let id = definition.id();
        let to_text = |error: coronet_lsm::Error| error.to_string();
        if definition.dropped {
            return self.remove(id).await.map_err(to_text);
        }
        let generation = definition.generation();
        // A node on an old copy of its disk has missed the drop between two generations.
        if self.is_deleting(id) || self.get(id).is_some_and(|open| open.generation < generation) {
            self.remove(id).await.map_err(to_text)?;
        }
        self.dropped.borrow_mut().remove(&id);
        let settings = EngineSettings::parse(&definition.options)?;
        let tree = self.open_tree(id, &settings).await.map_err(to_text)?;
        let feed = match settings.feed_bytes {
            Some(bytes) => {
                let logs = FeedLogs::open(&self.context, &self.engine, &self.incomplete, id, bytes);
                Some(Rc::new(logs.await.map_err(to_text)?))
            }
            None => None,
        };
        let has_feed = feed.is_some();
        self.serve(OpenKeyspace {
            id,
            name: definition.name.clone(),
            generation,
            version: definition.version,
            tree: TreeReader::new(tree),
            n: definition.n,
            quorums: Some(read_quorums(definition)),
            conflicts: definition.conflicts,
            settings,
            feed,
            client_data: self.get(id).map(|open| Rc::clone(&open.client_data)).unwrap_or_default(),
        });
        self.queue.borrow().iter().for_each(|later| self.update_open_keyspace(later));
        if has_feed {
            Ok(())
        } else {
            switch_off_feed(&self.context, &self.engine, id).await.map_err(to_text)
        }
    }

    /// Applies a definition after those that arrived earlier, and reports the result. If none is
    /// being applied, starts a task that calls `on_idle` when no definition is left.
    pub fn define_keyspace(
        self: &Rc<Self>,
        definition: KeyspaceDefinition,
        on_idle: impl FnOnce() + 'static,
    ) {
        self.enqueue_definition(definition);
        if self.is_applying() {
            return;
        }
        self.is_applying.set(true);
        let keyspaces = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            while let Some(definition) = keyspaces.pop_definition() {
                let error = keyspaces.apply_definition(&definition).await.err();
                keyspaces.context.send_to_control(ControlMessage::KeyspaceDefined(
                    DefinitionResult {
                        core: keyspaces.context.me(),
                        keyspace: definition.id(),
                        version: definition.version,
                        error,
                    },
                ));
            }
            keyspaces.is_applying.set(false);
            on_idle();
        });
    }

    /// Makes all positions in the feeds of all keyspaces too old.
    pub fn interrupt_feeds(&self) -> coronet_lsm::Result<()> {
        self.all()
            .iter()
            .try_for_each(|keyspace| interrupt_feed(&self.context, &self.engine, keyspace.id))
    }

    pub async fn has_objects(&self) -> coronet_lsm::Result<bool> {
        let trees = self.engine.keyspaces().await;
        let feeds: Vec<_> = trees.iter().map(|(id, _)| KeyspaceId(id.0).feed_id().0).collect();
        for (id, _) in trees {
            let is_internal =
                (1..KeyspaceId::FIRST_NAMED.0).contains(&id.0) || feeds.contains(&id.0);
            let all = ScanOptions { include_quarantined: true, ..ScanOptions::default() };
            if !is_internal && self.engine.keyspace(id)?.scan(all).await?.entry().is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
