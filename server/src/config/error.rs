//! Configuration errors; each names its origin, the cause and the fix.

use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {path}: {message}", path = path.display())]
    Unreadable { path: PathBuf, message: String },
    #[error("{file}:{line}: {message}; correct the TOML syntax there")]
    Syntax {
        file: String,
        /// The first line is 1.
        line: usize,
        message: String,
    },
    #[error("{origin}: unknown setting `{name}`; did you mean `{closest}`?")]
    Unknown {
        /// File, environment variable or flag.
        origin: String,
        name: String,
        /// The valid name with the smallest edit distance.
        closest: String,
    },
    #[error("unknown environment variable {name}; did you mean {closest}? Correct or unset it")]
    UnknownVariable { name: String, closest: String },
    #[error(
        "{origin}: `cluster.create` is no setting, because it must not outlive the first start; \
         remove it, and run `coronet cluster create`"
    )]
    CreateAsSetting { origin: String },
    #[error("{origin}: the setting `{name}` no longer exists; {advice}")]
    Retired { origin: String, name: String, advice: String },
    #[error("{origin}: `{name}` {expected}; it is {found}")]
    Invalid {
        /// File, environment variable or flag.
        origin: String,
        name: String,
        expected: String,
        found: String,
    },
    #[error(
        "listen.{name} is {address}, which other machines can reach, but the node lacks TLS or \
         users; set tls.cert, tls.key, tls.ca and auth.users (docs/operating/SECURITY.md), \
         listen on 127.0.0.1, or set `insecure = true` (flag --insecure)"
    )]
    Exposed { name: &'static str, address: SocketAddr },
    #[error("{change} needs a restart: edit the settings file and restart the node")]
    NeedsRestart { change: String },
    #[error("TLS needs tls.cert, tls.key and tls.ca: set all three, or none")]
    IncompleteTls,
    #[error(
        "CPU {cpu} is in both cores.data and cores.control; give the control core another CPU, or \
         set cores.control = \"shared\""
    )]
    ControlOnDataCore { cpu: usize },
    #[error(
        "{control} shared control cores need as many data cores, but there are {data}; set \
         cores.control = \"shared:{data}\", or raise cores.data"
    )]
    TooManySharedControlCores { control: u8, data: u64 },
    #[error("cluster.replace needs a running cluster: set cluster.initial_nodes or cluster.join")]
    ReplaceWithoutJoin,
    #[error(
        "other nodes cannot dial {peers}; set cluster.advertise_address to an address of this machine"
    )]
    NotDialable { peers: super::PeerAddress },
}
