//! The settings of `coronetd`.
//!
//! Each setting has one name, `group.name`, and comes from a flag, the environment
//! (`CORONET_GROUP_NAME`), the settings file or its default, in this order of precedence. An
//! unknown name is an error that suggests the closest valid one. Only a variable that may belong to
//! another program is ignored (`variables`).
//!
//! The table in `settings` is the source of the parser, the example file and what `coronet config
//! get` shows. Before a node starts, `resources` and `cores` fit the defaults to the machine.
//! Afterwards only *live* settings change (`effective`), and never in the file.

mod cluster;
mod cores;
mod effective;
mod error;
mod example;
pub(crate) mod memory;
mod names;
mod path;
mod peer_address;
mod resources;
pub(crate) mod resp;
mod retired;
mod security;
mod setting;
mod settings;
mod value;
mod variables;
pub(crate) mod wal;

pub use cluster::ClusterSettings;
pub use effective::Override;
pub use error::ConfigError;
pub(crate) use example::render_example_file;
pub use path::expand_path;
pub use peer_address::PeerAddress;
pub use resources::Resources;
pub use resp::RespConfig;
pub use security::SecuritySettings;
pub use value::{ControlCores, DataCores, parse_listen_address};
pub(crate) use variables::{CREATE_VARIABLE, describe_unknown_variables};

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use coronet_net::text_file::{explain_syntax_error, find_line_number, read_text};

use crate::node::BlindWrites;
use variables::apply_variables;

pub(crate) const ENV_PREFIX: &str = "CORONET_";

/// Distance of the HTTP port from the client port, unless it is set.
const HTTP_PORT_OFFSET: u16 = 2;

/// All settings. Each field names its setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// `data_dir`: required, except for `coronetd dev`.
    pub data_dir: Option<PathBuf>,
    /// `insecure`: permits listening on addresses that other machines can reach, although
    /// the node lacks TLS or users.
    pub insecure: bool,
    /// `partitions`: a power of two, fixed when the data directory is created.
    pub partitions: u32,
    /// `listen.clients`: address of the binary protocol.
    pub clients: SocketAddr,
    /// `listen.peers`: address for other nodes.
    pub peers: SocketAddr,
    /// `listen.http`: address of the HTTP interface. Defaults to that of the binary protocol with a
    /// port that is higher by 2.
    pub http: Option<SocketAddr>,
    pub resp: RespConfig,
    /// `cores.data`: CPUs of the data cores.
    pub data_cores: DataCores,
    /// `cores.control`: how many control cores run, and where.
    pub control_cores: ControlCores,
    /// `memory.block_cache`: block cache of all data cores, bytes. Defaults to 1/8 of the memory
    /// that the process may use.
    pub block_cache_bytes: Option<u64>,
    /// `memory.client_buffers`: unexecuted requests and unsent replies of all connections, bytes.
    /// Defaults to 1/8 of the memory that the process may use.
    pub client_buffer_bytes: u64,
    /// `memory.memtable`: memtable size of each data core that starts a flush, bytes.
    pub memtable_bytes: u64,
    pub cluster: ClusterSettings,
    /// `CORONET_CLUSTER_CREATE`: an empty initial node founds a cluster without a command.
    pub creates_cluster: bool,
    pub security: SecuritySettings,
    /// `write.durability`: default of requests, `durable` or `buffered`.
    pub buffered_by_default: bool,
    /// `write.allow_volatile_disk`: the node starts on a disk that forgets what it has synced.
    pub allows_volatile_disk: bool,
    /// `write.sync_interval`: longest time until a buffered write is synced.
    pub sync_interval: Duration,
    /// `write.wal_segment`: size of a WAL file, a multiple of 4096 bytes.
    pub wal_segment_bytes: u64,
    /// `write.blind`: whether a write without causal context replaces existing siblings (`replace`)
    /// or becomes another one (`siblings`).
    pub blind_writes: BlindWrites,
    /// `limits.key`: largest key, bytes.
    pub max_key_bytes: u64,
    /// `limits.value`: largest value, bytes.
    pub max_value_bytes: u64,
    /// `limits.in_flight`: requests in flight per connection.
    pub max_in_flight: u64,
    /// `limits.output_buffer`: unsent replies of a connection, bytes, above which its further
    /// requests wait.
    pub output_buffer_bytes: u64,
    /// `limits.connections`: client connections of the node.
    pub max_connections: u64,
    /// `limits.idle_timeout`: closes connections without requests after this time; zero disables
    /// it.
    pub idle_timeout: Duration,
    /// `limits.commit_timeout`: longest wait of a write without deadline for the disk, after which
    /// its result is in doubt.
    pub commit_timeout: Duration,
    /// `monitor.slow_request`: requests that take this long are logged; zero disables it.
    pub slow_request: Duration,
    /// `shutdown.delay`: how long a node behind a load balancer still serves after SIGTERM.
    pub shutdown_delay: Duration,
    /// `log.file`: replaces standard error.
    pub log_file: Option<PathBuf>,
    /// The settings that were given a value, by name.
    pub overrides: BTreeMap<&'static str, Override>,
}

impl Default for Config {
    fn default() -> Self {
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Config {
            data_dir: None,
            insecure: false,
            partitions: 1024,
            clients: loopback(4720),
            peers: loopback(4721),
            http: None,
            resp: RespConfig::default(),
            data_cores: DataCores::All,
            control_cores: ControlCores::Shared(1),
            block_cache_bytes: None,
            client_buffer_bytes: 4 << 30,
            memtable_bytes: 64 << 20,
            cluster: ClusterSettings::default(),
            creates_cluster: false,
            security: SecuritySettings::default(),
            buffered_by_default: false,
            allows_volatile_disk: false,
            sync_interval: Duration::from_millis(50),
            wal_segment_bytes: 32 << 20,
            blind_writes: BlindWrites::Replace,
            max_key_bytes: 64 << 10,
            max_value_bytes: 16 << 20,
            max_in_flight: 1024,
            output_buffer_bytes: 8 << 20,
            max_connections: 12_000,
            idle_timeout: Duration::ZERO,
            commit_timeout: Duration::from_secs(30),
            slow_request: Duration::from_millis(100),
            shutdown_delay: Duration::from_secs(10),
            log_file: None,
            overrides: BTreeMap::new(),
        }
    }
}

impl Config {
    /// Reads all sources in order of precedence; flags are pairs of name and value.
    pub fn load(
        file: Option<&Path>,
        env: impl IntoIterator<Item = (String, String)>,
        flags: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        if let Some(path) = file {
            let text = read_text(path).map_err(|error| ConfigError::Unreadable {
                path: path.to_owned(),
                message: match error.kind() {
                    ErrorKind::InvalidData => error.to_string(),
                    ErrorKind::PermissionDenied => format!("{error}; check its permissions"),
                    _ => format!("{error}; check the path"),
                },
            })?;
            config.apply_file(&path.display().to_string(), &text)?;
        }
        apply_variables(&mut config, env)?;
        for (name, value) in flags {
            config.set(name, &toml::Value::String(value), "flag")?;
        }
        config.validate()?;
        Ok(config)
    }

    /// Applies a settings file; `source` names it in errors.
    pub fn apply_file(&mut self, source: &str, text: &str) -> Result<(), ConfigError> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            ConfigError::Syntax {
                file: source.to_owned(),
                line: find_line_number(text, offset),
                message: explain_syntax_error(text, offset, error.message()),
            }
        })?;
        for (name, value) in names::flatten_table(&table) {
            self.set(&name, value, source)?;
        }
        Ok(())
    }

    /// Where HTTP is served. If the kernel chooses the client port, it also chooses this one.
    pub(crate) fn http_address(&self) -> SocketAddr {
        self.http.unwrap_or_else(|| {
            let port = match self.clients.port() {
                0 => 0,
                port => port.checked_add(HTTP_PORT_OFFSET).unwrap_or(0),
            };
            SocketAddr::new(self.clients.ip(), port)
        })
    }

    /// Checks settings that depend on each other.
    fn validate(&self) -> Result<(), ConfigError> {
        self.security.validate()?;
        let always =
            [("clients", self.clients), ("peers", self.peers), ("http", self.http_address())];
        for (name, address) in
            always.into_iter().chain(self.resp.address.map(|resp| ("resp", resp)))
        {
            if !address.ip().is_loopback() && !self.insecure && !self.security.is_complete() {
                return Err(ConfigError::Exposed { name, address });
            }
        }
        if let DataCores::Cpus(data) = &self.data_cores
            && let Some(&cpu) = self.control_cores.own_cpus().iter().find(|cpu| data.contains(cpu))
        {
            return Err(ConfigError::ControlOnDataCore { cpu });
        }
        self.cluster.validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_config(
        text: &str,
        env: &[(&str, &str)],
        flags: &[(&'static str, &str)],
    ) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        config.apply_file("test.toml", text)?;
        apply_variables(&mut config, env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())))?;
        for (name, value) in flags {
            config.set(name, &toml::Value::String((*value).to_owned()), "flag")?;
        }
        config.validate()?;
        Ok(config)
    }

    #[test]
    fn sources_override_each_other_in_order() {
        let text = "data_dir = '/a'\n[memory]\nblock_cache = '1 GiB'\nmemtable = 33554432\n\
                    [cores]\ndata = [0, 1]\ncontrol = 2\n[write]\ndurability = 'buffered'\n";
        let env = [
            ("CORONET_DATA_DIR", "/b"),
            ("CORONET_MEMORY_BLOCK_CACHE", "2MiB"),
            ("PATH", "/x"),
            ("CORONET_ADDR", "y"),
        ];
        let config = load_config(text, &env, &[("data_dir", "/c")]).unwrap();
        assert_eq!(config.data_dir, Some(PathBuf::from("/c")));
        assert_eq!(config.block_cache_bytes, Some(2 << 20));
        assert_eq!(config.memtable_bytes, 32 << 20);
        assert_eq!(config.data_cores, DataCores::Cpus(vec![0, 1]));
        assert_eq!(config.control_cores, ControlCores::Cpus(vec![2]));
        assert!(config.buffered_by_default);
    }

    #[test]
    fn unknown_setting_suggests_the_closest_name() {
        let file = load_config("[memory]\nblock_cahce = 1\n", &[], &[]).unwrap_err().to_string();
        assert!(
            file.contains("memory.block_cahce") && file.contains("memory.block_cache"),
            "{file}"
        );
        let top = load_config("dta_dir = '/x'\n", &[], &[]).unwrap_err().to_string();
        assert!(top.contains("data_dir"), "{top}");
        let table = load_config("[cores.data]\nx = 1\n", &[], &[]).unwrap_err().to_string();
        assert!(table.contains("cores.data.x"), "{table}");
    }

    #[test]
    fn foreign_variables_cause_one_warning() {
        let variables = [
            ("CORONET_PORT", "tcp://10.0.0.9:4720"),
            ("CORONET_IMAGE", "coronet"),
            ("CORONET_KEYSPACE", "carts"),
            ("CORONET_HISTORY", ""),
            ("CORONET_INSECURE", "true"),
            ("PATH", "/x"),
        ];
        assert!(load_config("", &variables, &[]).unwrap().insecure);
        let warning = |variables: &[(&str, &str)]| {
            describe_unknown_variables(
                variables.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())),
            )
        };
        assert_eq!(warning(&variables[2..]), None);
        let text = warning(&variables).unwrap();
        assert!(text.ends_with(": CORONET_IMAGE, CORONET_PORT"), "{text}");
    }

    #[test]
    fn syntax_errors_name_the_line() {
        let error =
            load_config("data_dir = '/x'\nlisten = = 3\n", &[], &[]).unwrap_err().to_string();
        assert!(error.contains("test.toml:2"), "{error}");
    }

    #[test]
    fn invalid_value_is_refused_with_its_bounds() {
        for (text, word) in [
            ("partitions = 1000", "power of two"),
            ("partitions = 1", "16"),
            ("[limits]\nkey = '1 MiB'", "64 KiB"),
            ("[limits]\nvalue = '1 GiB'", "64 MiB"),
            ("[limits]\nin_flight = 0", "1"),
            ("[cores]\ndata = []", "1 to 256 CPUs"),
            ("[cores]\ndata = [1, 1]", "twice"),
            ("[write]\ndurability = 'maybe'", "durable"),
            ("[write]\nsync_interval = '2 weeks'", "duration"),
            ("insecure = 'perhaps'", "true or false"),
            ("[listen]\nclients = 'localhost'", "address"),
        ] {
            let error = load_config(text, &[], &[]).unwrap_err().to_string();
            assert!(error.contains(word), "`{text}` gave: {error}");
        }
    }

    #[test]
    fn reachable_address_requires_insecure() {
        let text = "[listen]\nclients = '0.0.0.0:4720'\n";
        let error = load_config(text, &[], &[]).unwrap_err().to_string();
        assert!(error.contains("insecure"), "{error}");
        assert!(load_config(text, &[], &[("insecure", "true")]).is_ok());
        assert!(load_config("[listen]\nclients = '[::1]:1'\n", &[], &[]).is_ok());
    }

    #[test]
    fn control_core_on_a_data_core_is_refused() {
        let error = load_config("[cores]\ndata = '0-2'\ncontrol = 1\n", &[], &[]).unwrap_err();
        assert!(error.to_string().contains("CPU 1"), "{error}");
    }
}
