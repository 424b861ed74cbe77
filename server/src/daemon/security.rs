//! Loads certificates and users at the start, and again whenever their files change.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coronet_net::client::tls::{TlsFileError, load_mutual_config};
use rustls::ClientConfig;

use super::DaemonError;
use super::logins::LoginThread;
use super::requirements::read_stored_identity;
use crate::config::{Config, resp};
use crate::node::Shard;
use crate::node::access::{NodeName, User, Users};
use crate::rt::executor::available_cpus;
use crate::rt::{RtEnv, RtError, TlsThread, log_line, spawn_helper};
use crate::security::certificate::describe_expiry;
use crate::security::users_file::{list_void_grants, read_users, reload_users};
use crate::security::{NodeTls, ReloadCell, SECONDS_PER_DAY, TlsFiles, unix_seconds};

const FILE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The node logs a daily warning during the last 30 days of its certificate.
const EXPIRY_WARNING_SECONDS: u64 = 30 * SECONDS_PER_DAY;

/// The helper threads of a node with TLS or users.
pub(super) struct Security {
    tls: Option<TlsThread>,
    logins: Option<LoginThread>,
}

impl Security {
    /// Call it on the main thread. `core_cpus`: the CPUs that the helpers avoid.
    pub(super) fn start(config: &Config, core_cpus: &[usize]) -> Result<Self, DaemonError> {
        let tls =
            config.security.tls_files().map(|files| start_tls(files, config.clone(), core_cpus));
        let logins = config.security.users.clone().map(|path| start_logins(path, core_cpus));
        Ok(Security { tls: tls.transpose()?, logins: logins.transpose()? })
    }

    /// `None` without TLS.
    pub(super) fn node_name(&self) -> Option<NodeName> {
        self.tls.as_ref().map(TlsThread::node_name)
    }

    /// Call it before the core dials or serves.
    pub(super) fn protect_core(&self, env: &RtEnv, shard: Option<&Shard<RtEnv>>) {
        if let Some(tls) = &self.tls {
            tls.attach_core(env);
        }
        if let (Some(logins), Some(shard)) = (&self.logins, shard) {
            shard.require_users(logins.open_directory(env));
        }
    }
}

/// Fails as a start with these files would.
pub(super) fn check_files(config: &Config) -> Result<(), DaemonError> {
    if let Some(files) = config.security.tls_files() {
        load_tls(&files, config)?;
    }
    config.security.users.as_deref().map(read_users).transpose()?;
    Ok(())
}

/// For the questions to other nodes before a start. Fails as that start would.
pub(super) fn load_client_tls(config: &Config) -> Result<Option<Arc<ClientConfig>>, DaemonError> {
    check_files(config)?;
    let files = config.security.tls_files();
    Ok(files.map(|it| load_mutual_config(&it.ca, &it.cert, &it.key)).transpose()?)
}

/// Refuses a certificate that would cut this node off from its cluster or its clients.
fn load_tls(files: &TlsFiles, config: &Config) -> Result<NodeTls, TlsFileError> {
    let cluster = &config.cluster;
    let tls = NodeTls::load(files, &cluster.name)?;
    if cluster.is_clustered() {
        let for_clients = cluster.advertised_client_address(config, config.clients);
        tls.check_address(&cluster.advertised_address(config), "cluster.advertise_address")?;
        tls.check_address(&for_clients, "cluster.advertise_client_address")?;
        if let Some(listening) = config.resp.address.filter(|_| config.resp.has_discovery) {
            let for_redis = resp::derive_address(config, listening, config.clients);
            tls.check_address(&for_redis, "resp.advertise_address")?;
        }
        let stored = read_stored_identity(config).map(|identity| identity.node_id);
        if let Some(node) = stored.or(cluster.replace) {
            tls.check_node_id(node)?;
        }
    }
    Ok(tls)
}

fn start_tls(files: TlsFiles, config: Config, cpus: &[usize]) -> Result<TlsThread, DaemonError> {
    let mut watch = FileWatch::new(&[&files.cert, &files.key, &files.ca]);
    let settings = ReloadCell::new(load_tls(&files, &config)?);
    let thread = TlsThread::start(Arc::clone(&settings), cpus).map_err(RtError::from)?;
    log_certificate(&settings.current());
    if available_cpus().iter().all(|cpu| cpus.contains(cpu)) {
        log_line(
            "coronetd: no CPU is free for TLS handshakes; requests wait while many clients \
             connect; to avoid that, leave one CPU out of cores.data",
        );
    }
    let mut next_warning = 0;
    poll_forever("reload-tls", cpus, move || {
        if let Some(loaded) = watch.load_changed(|| load_tls(&files, &config)) {
            settings.replace(loaded);
            log_certificate(&settings.current());
            next_warning = 0;
        }
        let now = unix_seconds();
        let expires_at = settings.current().expires_at;
        if now >= next_warning && now + EXPIRY_WARNING_SECONDS >= expires_at {
            next_warning = now + SECONDS_PER_DAY;
            if now < expires_at {
                next_warning = next_warning.min(expires_at);
            }
            let (subject, advice) = match settings.current().ends_with_authority {
                true => ("authority in tls.ca", "replace it as docs/operating/SECURITY.md says"),
                false => ("certificate", "renew it with `coronet certs create`"),
            };
            log_line(format!(
                "coronetd: the {subject} {}; without a valid one, clients and nodes cannot \
                 connect; {advice}",
                describe_expiry(expires_at)
            ));
        }
    })?;
    Ok(thread)
}

fn log_certificate(settings: &NodeTls) {
    let expiry = describe_expiry(settings.expires_at);
    log_line(format!("coronetd: all ports use TLS; loaded a certificate that {expiry}"));
}

fn start_logins(path: PathBuf, cpus: &[usize]) -> Result<LoginThread, DaemonError> {
    let mut watch = FileWatch::new(&[&path]);
    let users = ReloadCell::new(read_users(&path)?);
    for mistake in list_void_grants(&users.current()) {
        log_line(format!("coronetd: {mistake}; replace it with `coronet user`"));
    }
    let thread = LoginThread::start(Arc::clone(&users), cpus).map_err(RtError::from)?;
    let is_outdated = Arc::clone(&thread.is_outdated);
    poll_forever("reload-users", cpus, move || {
        if let Some(mut loaded) = watch.load_changed(|| reload_users(&path, &users.current())) {
            log_changed_users(&users.current(), &loaded);
            retain_digests(&users.current(), &mut loaded);
            users.replace(loaded);
        }
        is_outdated
            .store(watch.is_failure_logged && watch.last_seen != watch.loaded, Ordering::Relaxed);
    })?;
    Ok(thread)
}

/// A password that stays valid needs no second run of Argon2.
fn retain_digests(before: &Users, loaded: &mut Users) {
    for (name, user) in loaded {
        let (Some(before), user) = (before.get(name), Arc::make_mut(user)) else { continue };
        for password in user.password.iter_mut().chain(&mut user.old_password) {
            if let Some(known) = before.passwords().find(|known| known.hash == password.hash) {
                password.digest = known.digest.clone();
            }
        }
    }
}

fn is_unchanged(before: &User, loaded: &User) -> bool {
    let [old, new] = [before, loaded].map(|user| user.passwords().map(|it| &it.hash));
    old.eq(new) && before.grants == loaded.grants
}

fn log_changed_users(before: &Users, loaded: &Users) {
    for (name, user) in loaded {
        if !before.get(name).is_some_and(|before| is_unchanged(before, user)) {
            log_user_event("user-changed", name);
        }
    }
    for name in before.keys().filter(|name| !loaded.contains_key(*name)) {
        log_user_event("user-removed", name);
    }
}

fn log_user_event(event: &str, name: &str) {
    log_line(format!("audit: time={} event={event} user={name:?}", unix_seconds()));
}

fn poll_forever(
    name: &str,
    core_cpus: &[usize],
    mut poll: impl FnMut() + Send + 'static,
) -> Result<(), RtError> {
    let work = move || {
        loop {
            std::thread::sleep(FILE_POLL_INTERVAL);
            poll();
        }
    };
    Ok(spawn_helper(name, core_cpus, work)?)
}

/// Hashes of the contents of files; `None` for one that cannot be read.
type Fingerprints = Vec<Option<u64>>;

/// Notices changed contents, also behind the symbolic links that container platforms swap.
struct FileWatch {
    paths: Vec<PathBuf>,
    loaded: Fingerprints,
    last_seen: Fingerprints,
    is_failure_logged: bool,
}

impl FileWatch {
    /// Call it before the files are first loaded, so that no change is missed.
    fn new(paths: &[&Path]) -> Self {
        let paths: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
        let loaded = read_fingerprints(&paths);
        FileWatch { paths, last_seen: loaded.clone(), loaded, is_failure_logged: false }
    }

    /// Loads files that have changed and then stayed the same for one poll, which lets a copy
    /// finish. Retries after a failure, because a certificate may not be valid yet.
    fn load_changed<T, E: Display>(&mut self, load: impl FnOnce() -> Result<T, E>) -> Option<T> {
        let seen = read_fingerprints(&self.paths);
        if seen != self.last_seen {
            self.last_seen = seen;
            self.is_failure_logged = false;
            return None;
        }
        if seen == self.loaded {
            return None;
        }
        let result = load();
        match &result {
            Ok(_) => self.loaded = seen,
            Err(_) if self.is_failure_logged => {}
            Err(error) => {
                self.is_failure_logged = true;
                log_line(format!(
                    "coronetd: {error}; the previous contents stay in use; correct the \
                     file, which then reloads"
                ));
            }
        }
        result.ok()
    }
}

fn read_fingerprints(paths: &[PathBuf]) -> Fingerprints {
    let hash_file = |path| Some(xxhash_rust::xxh3::xxh3_64(&std::fs::read(path).ok()?));
    paths.iter().map(hash_file).collect()
}
