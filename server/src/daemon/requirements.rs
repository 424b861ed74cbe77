//! What a node needs from the machine, for its own start and for `coronet doctor`.

use std::path::{Path, PathBuf};

use coronet_front_end::FrontEndProtocol;

use crate::config::memory::read_memory_limit;
use crate::config::{Config, ConfigError, Resources};
use crate::data_dir::{Identity, identity};
use crate::inspect::FileKind;
use crate::machine::Machine;
use crate::rt::executor::available_cpus;
use crate::rt::preflight::{
    MIN_FREE_BYTES, Requirements, count_required_files, read_open_files_limit,
};

pub(crate) fn detect_resources() -> Resources {
    Resources {
        cpus: available_cpus(),
        // The standard library reads the quotas of cgroups of version 1 and 2.
        cpu_quota: std::thread::available_parallelism().map_or(usize::MAX, usize::from),
        memory_bytes: read_memory_limit(),
        open_files: read_open_files_limit(),
        files_per_core: count_required_files(0, 1),
    }
}

/// Fits the defaults to this machine and to the data directory. Returns advice for the operator.
pub fn fit_config(config: &mut Config) -> Result<Vec<String>, ConfigError> {
    let resources = detect_resources();
    let stored_cores = read_stored_identity(config).map(|identity| identity.cores);
    let machine = Machine::read(Path::new("/"), config.data_dir.as_deref());
    let better_cores = config.fit_to_machine(&machine, &resources, stored_cores)?;
    Ok(better_cores.into_iter().chain(config.find_memory_shortfall(&resources)).collect())
}

/// `None` before the first start, and for a damaged file, which the start reports later.
pub(super) fn read_stored_identity(config: &Config) -> Option<Identity> {
    let page = std::fs::read(identity::path(config.data_dir.as_ref()?)).ok()?;
    Identity::parse(&page).ok()
}

pub fn derive_requirements(config: &Config, data_dir: PathBuf) -> Requirements {
    let cpus = config.data_cores.choose_cpus(&available_cpus(), &config.control_cores);
    let data_cores = cpus.len().max(config.data_cores.requested());
    Requirements {
        has_data: data_dir.join(FileKind::Identity.name()).exists(),
        data_dir,
        needs_durable_disk: !config.allows_volatile_disk,
        client_address: Some(config.clients),
        front_end_addresses: std::iter::once((FrontEndProtocol::Http, config.http_address()))
            .chain(config.resp.address.map(|address| (FrontEndProtocol::Resp, address)))
            .collect(),
        peer_address: config.cluster.is_clustered().then_some(config.peers),
        cores: data_cores + config.control_cores.own_cpus().len(),
        open_files: count_required_files(config.max_connections, data_cores),
        free_bytes: MIN_FREE_BYTES,
    }
}
