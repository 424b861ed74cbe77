//! Fits defaults to the CPU time, memory and descriptors that the process may use.

use toml::Value;

use super::{Config, ConfigError};
use crate::machine::Machine;

const MIB: u64 = 1 << 20;
/// The block cache gets 1/8 of the memory.
const CACHE_DIVISOR: u64 = 8;
const MAX_DEFAULT_CACHE_MIB: u64 = 64 << 10;
/// The buffers of clients get 1/8 of the memory.
const CLIENT_BUFFER_DIVISOR: u64 = 8;
const MAX_DEFAULT_BUFFER_MIB: u64 = 64 << 10;
/// Memtables get at most 1/4 of the memory.
const MEMTABLE_DIVISOR: u64 = 4;
/// A memtable has 1/32 of the memory of its core, within these limits.
const MEMTABLE_SHARE_DIVISOR: u64 = 32;
const USUAL_MEMTABLE_MIB: u64 = 64;
const MAX_DEFAULT_MEMTABLE_MIB: u64 = 256;
/// Two immutable memtables, and an active one that may grow to twice its size.
const MEMTABLES_PER_CORE: u64 = 4;
/// WAL buffers, waiting writes, peer links, compactions and the allocator's waste. With memtables
/// of 64 MiB, a data core has 1 GiB.
const WORKING_BYTES_PER_CORE: u64 = 768 * MIB;
/// If the limit of open files leaves room for fewer than 1,000 connections, startup fails and names
/// the limit to raise.
const MIN_DEFAULT_CONNECTIONS: u64 = 1000;

/// What the machine, or the container on it, grants this process.
#[derive(Debug, Clone)]
pub struct Resources {
    pub cpus: Vec<usize>,
    /// Whole CPUs that the cgroup's quota can saturate; without a quota, all of `cpus`.
    pub cpu_quota: usize,
    pub memory_bytes: u64,
    /// Hard limit of descriptors.
    pub open_files: u64,
    /// Descriptors that the engine of a data core needs.
    pub files_per_core: u64,
}

impl Resources {
    /// A machine with this many CPUs and no other limit.
    pub fn with_cpus(cpus: usize) -> Self {
        Resources {
            cpus: (0..cpus).collect(),
            cpu_quota: cpus,
            memory_bytes: u64::MAX,
            open_files: u64::MAX,
            files_per_core: 0,
        }
    }

    /// CPUs that the process can keep busy; at least 1.
    pub(super) fn granted(&self) -> usize {
        self.cpu_quota.min(self.cpus.len()).max(1)
    }
}

impl Config {
    /// Like [`Self::fit_to_machine`], for a new node on a machine of unknown shape.
    pub fn fit_to(&mut self, resources: &Resources) -> Result<(), ConfigError> {
        self.fit_to_machine(&Machine::default(), resources, None).map(drop)
    }

    /// Changes only settings that the operator has left at their defaults. `stored_cores`: the data
    /// cores of the data directory, if it exists. Returns advice on a better layout.
    pub fn fit_to_machine(
        &mut self,
        machine: &Machine,
        resources: &Resources,
        stored_cores: Option<u16>,
    ) -> Result<Option<String>, ConfigError> {
        let advice = self.suggest_layout(machine, resources, stored_cores);
        self.fit_layout(machine, resources, stored_cores)?;
        let cores = self.count_data_cores(resources) as u64;
        let memory_mib = resources.memory_bytes / MIB;
        let cache_mib = (memory_mib / CACHE_DIVISOR).clamp(1, MAX_DEFAULT_CACHE_MIB);
        self.set_default("memory.block_cache", format!("{cache_mib} MiB"), "available memory")?;
        let memtable_mib = (memory_mib / cores / MEMTABLE_SHARE_DIVISOR)
            .clamp(USUAL_MEMTABLE_MIB, MAX_DEFAULT_MEMTABLE_MIB)
            .min(memory_mib / cores / MEMTABLE_DIVISOR / MEMTABLES_PER_CORE)
            .max(1);
        if memtable_mib * MIB != self.memtable_bytes {
            self.set_default("memory.memtable", format!("{memtable_mib} MiB"), "available memory")?;
        }
        let buffer_mib = (memory_mib / CLIENT_BUFFER_DIVISOR).clamp(1, MAX_DEFAULT_BUFFER_MIB);
        self.set_default("memory.client_buffers", format!("{buffer_mib} MiB"), "available memory")?;
        let connections = resources.open_files.saturating_sub(cores * resources.files_per_core);
        if (MIN_DEFAULT_CONNECTIONS..self.max_connections).contains(&connections) {
            self.set_default("limits.connections", connections.to_string(), "limit of open files")?;
        }
        Ok(advice)
    }

    /// Warning for the operator if cache and memtables alone can exhaust the memory.
    pub(crate) fn find_memory_shortfall(&self, resources: &Resources) -> Option<String> {
        let cores = self.count_data_cores(resources) as u64;
        let memtables = cores * MEMTABLES_PER_CORE * self.memtable_bytes;
        let needed_mib = (self.block_cache_bytes.unwrap_or(0) + memtables) / MIB;
        let memory_mib = resources.memory_bytes / MIB;
        (needed_mib > memory_mib).then(|| {
            format!(
                "block cache and memtables may take {needed_mib} MiB, but the process may use \
                 {memory_mib} MiB; the kernel may kill it under load; lower memory.block_cache or \
                 memory.memtable"
            )
        })
    }

    /// The memory that the sizing rule of `docs/operating/OPERATIONS.md` gives this node.
    pub(crate) fn compute_sized_bytes(&self, data_cores: usize) -> u64 {
        let per_core = MEMTABLES_PER_CORE * self.memtable_bytes + WORKING_BYTES_PER_CORE;
        data_cores as u64 * per_core
            + self.block_cache_bytes.unwrap_or(0)
            + self.client_buffer_bytes
    }

    fn set_default(&mut self, name: &str, value: String, source: &str) -> Result<(), ConfigError> {
        if self.is_chosen(name) {
            return Ok(());
        }
        self.set(name, &Value::String(value), source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ControlCores, DataCores};

    fn build_container() -> Resources {
        Resources {
            cpus: (0..64).collect(),
            cpu_quota: 4,
            memory_bytes: 1024 * MIB,
            open_files: 8000,
            files_per_core: 1000,
        }
    }

    fn load_fitted_config(file: &str, resources: &Resources) -> Config {
        let mut config = Config::default();
        config.apply_file("test.toml", file).unwrap();
        config.fit_to(resources).unwrap();
        config
    }

    #[test]
    fn more_shared_control_cores_than_data_cores_are_refused() {
        let mut config = Config { control_cores: ControlCores::Shared(16), ..Config::default() };
        let error = config.fit_to(&build_container()).unwrap_err();
        assert!(matches!(error, ConfigError::TooManySharedControlCores { control: 16, .. }));
    }

    #[test]
    fn defaults_shrink_in_a_small_container_on_a_large_host() {
        let config = load_fitted_config("", &build_container());
        assert_eq!(config.data_cores, DataCores::Count(4));
        assert_eq!(config.block_cache_bytes, Some(128 * MIB));
        assert_eq!(config.memtable_bytes, 16 * MIB);
        assert_eq!(config.client_buffer_bytes, 128 * MIB);
        assert_eq!(config.max_connections, 4000);
        assert_eq!(config.find_memory_shortfall(&build_container()), None);
        assert_eq!(
            load_fitted_config("cores.control = 9", &build_container()).data_cores,
            DataCores::Count(3)
        );
    }

    #[test]
    fn sizing_rule_has_one_gib_per_data_core_plus_cache_and_buffers() {
        let file =
            "memory = { block_cache = '100 MiB', client_buffers = '50 MiB', memtable = '64 MiB' }";
        let config = load_fitted_config(file, &Resources::with_cpus(2));
        assert_eq!(config.compute_sized_bytes(2), (2048 + 150) * MIB);
    }

    #[test]
    fn only_cache_memtables_and_client_buffers_grow_on_a_large_machine() {
        let machine = Resources {
            cpu_quota: 64,
            memory_bytes: u64::MAX,
            open_files: u64::MAX,
            ..build_container()
        };
        let config = load_fitted_config("", &machine);
        assert_eq!(config.block_cache_bytes, Some(64 << 30));
        assert_eq!(config.overrides.len(), 3);
    }

    #[test]
    fn memtable_follows_the_memory_of_a_core() {
        for (core_mib, mib) in [(512, 32), (1024, 64), (2048, 64), (4096, 128), (65_536, 256)] {
            let machine = Resources { memory_bytes: 4 * core_mib * MIB, ..build_container() };
            assert_eq!(load_fitted_config("", &machine).memtable_bytes, mib * MIB, "{core_mib}");
        }
    }

    #[test]
    fn tls_takes_a_cpu_unless_it_is_the_only_one_or_the_cores_are_given() {
        let tls = "tls = { cert = 'a', key = 'b', ca = 'c' }\n";
        for (cpus, setting, expected) in [
            (8, "", DataCores::Count(7)),
            (8, "cores.control = 0", DataCores::Count(6)),
            (8, "cores.data = 'all'", DataCores::All),
            (1, "", DataCores::All),
        ] {
            let machine =
                Resources { cpus: (0..cpus).collect(), cpu_quota: cpus, ..build_container() };
            assert_eq!(
                load_fitted_config(&format!("{tls}{setting}"), &machine).data_cores,
                expected
            );
        }
    }

    #[test]
    fn given_values_stay_and_excess_is_reported() {
        let config = load_fitted_config(
            "cores.data = 'all'\nmemory.memtable = '64 MiB'",
            &build_container(),
        );
        assert_eq!(config.data_cores, DataCores::All);
        let warning = config.find_memory_shortfall(&build_container()).unwrap();
        assert!(warning.contains("16512 MiB"), "{warning}");
    }
}
