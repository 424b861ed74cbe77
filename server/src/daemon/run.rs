//! Runs a node from its start-up checks to its shutdown.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use coronet_front_end::FrontEndProtocol;
use coronet_front_end::script::ScriptCache;
use coronet_front_end::view::NodeView;
use coronet_lsm::env::Env;
use coronet_lsm::stats::LEVELS;
use coronet_lsm::{Codec, CompactionPolicy, Options};
use coronet_net::limits::MAX_VALUE_LIMIT_BYTES;
use coronet_ring::PartitionMap;
use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_text::format_count;
use sd_notify::NotifyState;
use signal_hook::iterator::Signals;

use super::drain::Drain;
use super::handler::CoreHandler;
use super::join::{self, Entry, JoinedView};
use super::mask_secret::{draw_mask_secret, read_mask_secret};
use super::search::{Search, Start};
use super::security::Security;
use super::service_manager::ServiceManager;
use super::signals::{HANDLED_SIGNALS, handle_signals};
use super::{DaemonError, derive_requirements, local_memory};
use crate::config::resp;
use crate::config::{Config, ControlCores};
use crate::data_dir::migrate::{Converted, MigrationOptions, migrate};
use crate::data_dir::{DataDir, DataDirOptions};
use crate::node::access::NodeName;
use crate::node::{
    Cluster, ClusterConfig, Control, ControlId, ControlRole, IS_OPTIMIZED, Limits, NodeCore,
    NodeEnv, SecondaryControl, Shard, ShardConfig, StoredCluster, check_identity,
    read_stored_cluster, store_cluster_view,
};
use crate::rt::executor::available_cpus;
use crate::rt::preflight::{
    StartResources, count_open_tables, prepare_start, read_open_files_limit,
};
use crate::rt::{
    self, CoreContext, CoresConfig, RtEnv, RtError, ServeOptions, log_line, spawn_helper,
};

/// Largest stored object. Client writes are limited by `limits.value`, but replicas that could not
/// reach each other may each have accepted a value, and must be able to merge them. Fits the
/// longest frame between nodes.
const MAX_OBJECT_BYTES: usize = 4 * MAX_VALUE_LIMIT_BYTES as usize + (2 << 20);

/// After each report of progress, systemd waits this long for a conversion: 15 minutes.
const CONVERSION_STEP_MICROS: u32 = 15 * 60 * 1_000_000;

#[derive(Debug)]
pub(super) struct ReadyNode {
    pub client_address: SocketAddr,
    pub front_ends: Vec<(FrontEndProtocol, SocketAddr)>,
    pub data_dir: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Stop,
    /// The node has found a member or its address: see [`super::search`].
    Restart,
}

/// Shared by the threads of all cores.
struct NodeSetup {
    settings: Config,
    data: DataDir,
    shard: ShardConfig,
    is_mask_secret_stored: bool,
    /// CPU of each core. Control cores come last if they have their own.
    cpus: Vec<usize>,
    data_cores: u16,
    max_connections: usize,
    client_listener: Mutex<Option<TcpListener>>,
    front_end_listeners: Mutex<Vec<(FrontEndProtocol, TcpListener)>>,
    peer_listener: Mutex<Option<TcpListener>>,
    cluster: ClusterConfig,
    security: Security,
    scripts: Option<Arc<ScriptCache>>,
    opened_cores: AtomicUsize,
    ready_tx: mpsc::Sender<()>,
    drain: Arc<Drain>,
    /// `None` without a port for Redis clients.
    resp_view: Option<Arc<NodeView>>,
    service: Arc<ServiceManager>,
}

/// Runs a node until a signal ends it, or it must start again. Calls `on_ready` once it listens.
pub(super) fn run_node(
    config: &Config,
    on_ready: impl FnOnce(&ReadyNode),
) -> Result<Ending, DaemonError> {
    let dir = config.data_dir.clone().ok_or(DaemonError::NoDataDir)?;
    let (mut search, mut signals) = (Search::new(config.clone(), dir.clone()), None);
    let Some(start) = search.wait_for_start(&mut signals)? else { return Ok(Ending::Stop) };
    let search = (!start.is_final()).then_some(search);
    let Start { mut config, entry, .. } = start;
    super::older_nodes::refuse_older_nodes(&config, &dir, &entry)?;
    let awaits_founding = matches!(entry, Entry::Founding) && !config.creates_cluster;
    let joined_view = if let Entry::Joining(view) = entry { Some(view) } else { None };
    let mut cpus = config.data_cores.choose_cpus(&available_cpus(), &config.control_cores);
    let data_cores = cpus.len().max(config.data_cores.requested());
    cpus.extend(config.control_cores.own_cpus());
    let StartResources { client_listener, front_end_listeners, peer_listener, lock } =
        prepare_start(&derive_requirements(&config, dir.clone()))?;
    check_cpus_exist(&cpus)?;
    let security = Security::start(&config, &cpus)?;
    crate::rt::inventory::take_inventory(&dir);
    if let Some(view) = &joined_view {
        join::report_former_self(&config, view);
        config.partitions = view.partitions;
    }
    let config = &config;
    let warnings = [
        config.cluster.find_replica_shortfall().filter(|_| config.cluster.is_founder(config)),
        config.cluster.find_unreachable_client_address(config),
    ];
    warnings.iter().flatten().for_each(|warning| log_line(format!("coronetd: {warning}")));
    local_memory::prepare_memory(&cpus, config.compute_sized_bytes(data_cores));
    let data_cores = u16::try_from(data_cores).unwrap_or(u16::MAX);
    let (data, stored_cluster, converted) =
        open_data_dir(config, data_cores, &cpus, joined_view, security.node_name())?;
    let client_address = client_listener.as_ref().and_then(|socket| socket.local_addr().ok());
    let client_address = client_address.unwrap_or(config.clients);
    let front_ends = front_end_listeners.iter();
    let front_ends: Vec<_> = front_ends
        .filter_map(|(protocol, socket)| Some((*protocol, socket.local_addr().ok()?)))
        .collect();
    let resp_port = front_ends.iter().find(|(protocol, _)| *protocol == FrontEndProtocol::Resp);
    let node = data.identity().node_id;
    let stored_secret = read_mask_secret(&dir);
    let (ready_tx, ready_rx) = mpsc::channel();
    let setup = Arc::new(NodeSetup {
        settings: config.clone(),
        service: Arc::new(ServiceManager::new(cpus.len())),
        resp_view: resp_port
            .map(|(_, it)| Arc::new(resp::build_first_view(config, node, *it, client_address))),
        drain: Arc::new(Drain::new(config, cpus.len())),
        cluster: ClusterConfig {
            awaits_founding,
            ..build_cluster_config(config, &data, &dir, client_address, stored_cluster)?
        },
        shard: ShardConfig {
            mask_secret: stored_secret.unwrap_or_else(draw_mask_secret),
            ..build_shard_config(config, &data, converted, client_address.port())
        },
        is_mask_secret_stored: stored_secret.is_some(),
        data,
        cpus,
        data_cores,
        max_connections: usize::try_from(config.max_connections).unwrap_or(usize::MAX),
        client_listener: Mutex::new(client_listener),
        front_end_listeners: Mutex::new(front_end_listeners),
        peer_listener: Mutex::new(peer_listener),
        security,
        scripts: config.resp.has_scripts.then(Arc::default),
        opened_cores: AtomicUsize::new(0),
        ready_tx,
    });
    check_identity(&setup.cluster)?;
    super::former_cluster::refuse_return(&setup.cluster)?;
    let result = run_cores(&setup, &ready_rx, signals, search, || {
        let ready = ReadyNode { client_address, front_ends, data_dir: dir.clone() };
        log_ready(&setup, &ready);
        setup.service.report_ready();
        on_ready(&ready);
    });
    drop(lock);
    result
}

/// Fails before the data directory is changed for a layout that cannot run. A CPU outside the
/// affinity of the process may still be usable, as an isolated one is.
fn check_cpus_exist(cpus: &[usize]) -> Result<(), RtError> {
    let available = available_cpus();
    for &cpu in cpus.iter().filter(|cpu| !available.contains(cpu)) {
        let probe = rt::executor::start(&CoresConfig { cpus: vec![cpu] }, |_| async {})?;
        probe.join().into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// Opens the data directory on a temporary executor, because the number of cores may change here.
/// Also returns the encoded state of the cluster as of the last run, and the record of a conversion.
fn open_data_dir(
    config: &Config,
    cores: u16,
    cpus: &[usize],
    joined_view: Option<JoinedView>,
    name: Option<NodeName>,
) -> Result<(DataDir, StoredCluster, Option<Converted>), DaemonError> {
    let options = DataDirOptions {
        cores,
        partitions: config.partitions,
        engine: build_engine_options(config, cores),
    };
    let path = config.data_dir.clone().ok_or(DaemonError::NoDataDir)?;
    let replaced = config.cluster.replace;
    let cluster_replicas =
        config.cluster.is_clustered().then(|| config.cluster.effective_replicas());
    let first = CoresConfig { cpus: cpus.iter().copied().take(1).collect() };
    let opened = rt::executor::start(&first, move |context: CoreContext| async move {
        let migration = MigrationOptions {
            engine: &options.engine,
            cluster_replicas,
            read_free_bytes: &|| read_free_bytes(&path),
            on_progress: &extend_start_timeout,
        };
        let converted = migrate(&context.env, &path, &migration).await?;
        if let Some(replaced) = replaced {
            let found = DataDir::adopt_node_id(&context.env, &path, &options, replaced).await?;
            if found != replaced {
                return Err(DaemonError::ReplaceWithData { found });
            }
        }
        let data = match name {
            Some(name) => {
                let draw_id = || name.derive_id(context.env.random() as u32);
                DataDir::open_with_id_source(&context.env, &path, &options, draw_id).await?
            }
            None => DataDir::open(&context.env, &path, &options).await?,
        };
        if let Some(view) = joined_view {
            let (found, needed) = (data.identity().partitions, view.partitions);
            if found != needed {
                let cause = format!(
                    "it began with {needed} partitions, the data directory with {found}; use an \
                     empty one"
                );
                return Err(DaemonError::Join { address: view.contact, cause });
            }
            let stored = store_cluster_view(&context.env, &path, &view.encoded).await;
            stored.map_err(DaemonError::ClusterView)?;
        }
        let stored = read_stored_cluster(&context.env, &path).await;
        Ok::<_, DaemonError>((data, stored.map_err(DaemonError::ClusterView)?, converted))
    })?;
    let opened = opened.join().pop().ok_or(RtError::Cores(0))???;
    let data = &opened.0;
    if let Some(before) = data.changed_from {
        log_line(format!(
            "coronetd: moved the data from {before} to {}",
            format_count(cores, "data core")
        ));
    }
    let stored = data.identity().partitions;
    if stored != config.partitions {
        log_line(format!(
            "coronetd: the data directory was created with {stored} partitions, so \
             `partitions` = {} is ignored; set it to {stored}",
            config.partitions
        ));
    }
    Ok(opened)
}

fn read_free_bytes(dir: &Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Otherwise systemd would end a long conversion, which then starts again.
fn extend_start_timeout() {
    // The report of readiness logs it if systemd cannot be reached.
    let _ = super::service_manager::notify(NotifyState::ExtendTimeoutUsec(CONVERSION_STEP_MICROS));
}

fn build_cluster_config(
    config: &Config,
    data: &DataDir,
    dir: &Path,
    client_address: SocketAddr,
    stored: StoredCluster,
) -> Result<ClusterConfig, DaemonError> {
    let settings = &config.cluster;
    let identity = data.identity();
    if settings.is_clustered() && join::is_removed(&stored, identity.node_id) {
        return Err(DaemonError::Removed);
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let me = Member {
        id: identity.node_id,
        version: MemberVersion { generation: since.as_secs().max(1), ..MemberVersion::default() },
        incarnation: identity.incarnation,
        status: MemberStatus::Up,
        client_address: settings.advertised_client_address(config, client_address).to_string(),
        peer_address: settings.peer_address(config),
        rack: settings.rack.clone(),
        weight: 1,
        cores: identity.cores,
        topology: 0,
        cleaned: 0,
    };
    Ok(ClusterConfig {
        bootstrap: match settings.is_clustered() && !settings.is_founder(config) {
            true => join::derive_bootstrap_config(&stored)?,
            false => settings.to_bootstrap_config(identity.partitions),
        },
        awaits_founding: false,
        me,
        stored,
        replicas: settings.default_replicas(),
        data_dir: dir.to_owned(),
        transfer_rate: settings.transfer_rate,
        phi_threshold: settings.phi_threshold,
        control_cores: config.control_cores.count(),
        max_key_bytes: usize::try_from(config.max_key_bytes).unwrap_or(usize::MAX),
        repair_rate: settings.repair_rate,
        repair_interval: settings.repair_interval,
        stale_after: settings.stale_after,
    })
}

/// Saturates at `usize::MAX`.
fn to_usize(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

/// Options of the engine of one data core out of `cores`.
fn build_engine_options(config: &Config, cores: u16) -> Options {
    let defaults = crate::config::wal::build_wal_options(config);
    let core_cache = config.block_cache_bytes.map(|cache| cache / u64::from(cores.max(1)));
    Options {
        memtable_bytes: to_usize(config.memtable_bytes),
        cache_bytes: core_cache.map_or(defaults.cache_bytes, to_usize),
        sync_interval: config.sync_interval,
        max_value_bytes: MAX_OBJECT_BYTES,
        max_open_tables: count_open_tables(
            read_open_files_limit(),
            config.max_connections,
            cores.into(),
        ),
        ..defaults
    }
}

fn build_shard_config(
    config: &Config,
    data: &DataDir,
    converted: Option<Converted>,
    port: u16,
) -> ShardConfig {
    let identity = data.identity();
    let defaults = Limits::default();
    let core_buffers = config.client_buffer_bytes / u64::from(identity.cores.max(1));
    let limits = Limits {
        max_key_bytes: to_usize(config.max_key_bytes),
        max_value_bytes: to_usize(config.max_value_bytes),
        max_in_flight: to_usize(config.max_in_flight),
        max_in_flight_bytes: defaults.max_in_flight_bytes.max(to_usize(config.max_value_bytes) * 2),
        max_output_bytes: to_usize(config.output_buffer_bytes),
        // One client must be able to pipeline the largest values in both directions.
        max_buffered_bytes: to_usize(core_buffers.max(config.max_value_bytes * 4)),
        idle_timeout: config.idle_timeout,
        ..defaults
    };
    let node_id = identity.node_id;
    let incarnation = identity.incarnation;
    let context_secret = match converted {
        Some(converted) if !config.cluster.is_clustered() => converted.context_secret,
        _ => config.cluster.derive_context_key(),
    };
    ShardConfig {
        is_new_node: data.is_new_node,
        control_cores: config.control_cores.count(),
        context_secret,
        replicas: config.cluster.default_replicas(),
        port,
        live: config.live_settings(),
        limits,
        max_hint_bytes: config.cluster.max_hint_bytes,
        engine: Options {
            compaction: CompactionPolicy::bounded().fit_to_memtable(config.memtable_bytes),
            compression: [Codec::Lz4; LEVELS],
            ..build_engine_options(config, identity.cores)
        },
        ..ShardConfig::new(identity.cores, identity.partitions, node_id, incarnation)
    }
}

fn run_cores(
    setup: &Arc<NodeSetup>,
    ready_rx: &mpsc::Receiver<()>,
    signals: Option<Signals>,
    search: Option<Search>,
    on_ready: impl FnOnce(),
) -> Result<Ending, DaemonError> {
    let probe = rt::disk_probe::start_disk_probe(&setup.cluster.data_dir, &setup.cpus);
    probe.map_err(DaemonError::DiskProbe)?;
    let signals = signals.map_or_else(|| Signals::new(HANDLED_SIGNALS), Ok);
    let signals = signals.map_err(DaemonError::Signals)?;
    let handle = signals.handle();
    let on_core = Arc::clone(setup);
    let cores = CoresConfig { cpus: setup.cpus.clone() };
    let cores = rt::executor::start(&cores, move |context| run_core(on_core, context))?;
    let signal_thread = std::thread::spawn({
        let stopper = cores.stopper();
        let drain = Arc::clone(&setup.drain);
        move || handle_signals(signals, &stopper, &drain)
    });
    let must_restart = Arc::new(AtomicBool::new(false));
    if let Some(search) = search {
        let (stopper, must_restart) = (cores.stopper(), Arc::clone(&must_restart));
        let address = setup.settings.cluster.advertised_address(&setup.settings);
        let look_again = move || {
            if search.wait_for_better_start(&address) {
                must_restart.store(true, Ordering::SeqCst);
                stopper.stop();
            }
        };
        spawn_helper("search", &setup.cpus, look_again).map_err(RtError::from)?;
    }
    // The last core to open its engine reports readiness. If a core fails, all stop and nothing is
    // reported.
    let joined = std::thread::spawn(move || cores.join());
    while !joined.is_finished() {
        if ready_rx.recv_timeout(Duration::from_millis(100)).is_ok() {
            on_ready();
            break;
        }
    }
    let results = joined.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    handle.close();
    let is_signaled = signal_thread.join().unwrap_or(true);
    results.into_iter().try_for_each(|result| result?)?;
    let restarts = must_restart.load(Ordering::SeqCst) && !is_signaled;
    Ok(if restarts { Ending::Restart } else { Ending::Stop })
}

async fn run_core(setup: Arc<NodeSetup>, context: CoreContext) -> Result<(), DaemonError> {
    let env = context.env;
    let opened = open_core(&setup, &env).await;
    if opened.is_err() {
        env.stop_all();
    }
    let core = opened?;
    let shard = core.shard().cloned();
    // The primary control core accepts all connections.
    let accepts = core.control().is_some();
    let take = |listener: &Mutex<Option<TcpListener>>| match listener.lock() {
        Ok(mut listener) if accepts => listener.take(),
        _ => None,
    };
    let options = ServeOptions {
        client_listener: take(&setup.client_listener),
        front_end_listeners: match setup.front_end_listeners.lock() {
            Ok(mut listeners) if accepts => std::mem::take(&mut *listeners),
            _ => Vec::new(),
        },
        peer_listener: take(&setup.peer_listener),
        data_cores: setup.data_cores,
        connection_limit: setup.max_connections,
        ..ServeOptions::default()
    };
    if setup.opened_cores.fetch_add(1, Ordering::SeqCst) + 1 == setup.cpus.len() {
        // The receiver is gone if the process is already stopping.
        let _ = setup.ready_tx.send(());
    }
    let handler = CoreHandler {
        core,
        env: env.clone(),
        drain: Arc::clone(&setup.drain),
        service: Arc::clone(&setup.service),
    };
    env.serve(Rc::new(handler), options).await;
    match shard {
        Some(shard) => {
            shard.close().await.map_err(|cause| DaemonError::Close { core: env.core(), cause })
        }
        None => Ok(()),
    }
}

/// Opens the engine of a data core and builds a control core where one runs.
async fn open_core(setup: &NodeSetup, env: &RtEnv) -> Result<NodeCore<RtEnv>, DaemonError> {
    let core = env.core();
    let is_data_core = core.0 < setup.data_cores;
    let shard = if is_data_core {
        let dir = setup.data.core_dir(core.0);
        let opened = Shard::open(env.clone(), &dir, setup.shard.clone()).await;
        let shard = opened.map_err(|cause| DaemonError::Engine { core, cause })?;
        shard.set_scripts(setup.scripts.clone());
        shard.set_resp_settings(resp::derive_settings(&setup.settings));
        setup.resp_view.iter().for_each(|view| shard.set_resp_view(Arc::clone(view)));
        Some(shard)
    } else {
        None
    };
    setup.security.protect_core(env, shard.as_ref());
    let control = match setup.settings.control_cores {
        ControlCores::Shared(count) => (core.0 < count.into()).then_some(core.0),
        ControlCores::Cpus(_) => core.0.checked_sub(setup.data_cores),
    };
    let control = control.map(|index| ControlId(index as u8)); // below 16
    let role = control.map(|control| build_control(setup, env, control)).transpose()?;
    Ok(NodeCore::new(shard, role))
}

fn build_control(
    setup: &NodeSetup,
    env: &RtEnv,
    control: ControlId,
) -> Result<ControlRole<RtEnv>, DaemonError> {
    let map = PartitionMap::new(setup.shard.partitions, setup.data_cores)
        .map_err(|cause| DaemonError::Engine { core: env.core(), cause: cause.into() })?;
    if control != ControlId::PRIMARY {
        let secondary = SecondaryControl::new(env.clone(), control, &setup.cluster, map);
        return Ok(ControlRole::Secondary(secondary));
    }
    let cluster = Cluster::new(env.clone(), setup.cluster.clone(), map);
    let cluster = cluster.map_err(DaemonError::Cluster)?;
    cluster.set_context_key(setup.shard.context_secret);
    cluster.share_mask_secret(setup.shard.mask_secret, setup.is_mask_secret_stored);
    let primary = Control::new(env.clone(), setup.data_cores, cluster);
    setup
        .resp_view
        .iter()
        .for_each(|view| primary.publish_resp_views(Arc::clone(view), setup.scripts.clone()));
    Ok(ControlRole::Primary(primary.with_settings(setup.settings.clone())))
}

fn log_ready(setup: &NodeSetup, ready: &ReadyNode) {
    if !IS_OPTIMIZED {
        log_line(
            "coronetd: this build is not optimized and runs up to 15 times slower; build with \
             --release before you measure or deploy it",
        );
    }
    let mut clients = ready.client_address.to_string();
    for (protocol, address) in &ready.front_ends {
        clients.push_str(&format!(", {protocol} {address}"));
    }
    log_line(format!(
        "coronetd {} ready: clients {clients}, data directory {}, node {}, {}",
        env!("CARGO_PKG_VERSION"),
        ready.data_dir.display(),
        setup.data.identity().node_id,
        setup.settings.describe_cores(&available_cpus()),
    ));
}
