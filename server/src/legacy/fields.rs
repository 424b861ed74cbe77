//! Fields under their names in release 57a38a05.

use crate::config::{ClusterSettings, Config};
use crate::daemon::DevArgs;
use crate::data_dir::{FileError, FileErrorKind};
use crate::node::{
    AdminResult, ClusterConfig, CoreDone, Limits, NodeStats, ShardConfig, ShardRequest,
};
use crate::rt::ServeOptions;
use crate::rt::preflight::{Finding, Requirements, StartError, StartResources};
use coronet_probe::alias_fields;
use coronet_ring::coordinate::message::ReplicaRequest;
use coronet_ring::coordinate::quorum::QuorumMode;
use coronet_ring::gossip::state::BootstrapConfig;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

alias_fields!(ClusterSettings {
    mode => quorum_mode: QuorumMode,
    key => context_secret: Option<String>,
});

alias_fields!(Config {
    cache_bytes => block_cache_bytes: Option<u64>,
    max_output_bytes => output_buffer_bytes: u64,
    idle => idle_timeout: Duration,
    commit_wait => commit_timeout: Duration,
});

alias_fields!(DevArgs {
    dir => data_dir: Option<PathBuf>,
});

alias_fields!(FileError {
    what => kind: FileErrorKind,
});

alias_fields!(ClusterConfig {
    founding => bootstrap: BootstrapConfig,
    dir => data_dir: PathBuf,
});

alias_fields!(CoreDone {
    ticket => job: u64,
    outcome => result: AdminResult,
});

alias_fields!(Limits {
    key_bytes => max_key_bytes: usize,
    value_bytes => max_value_bytes: usize,
    in_flight => max_in_flight: usize,
    in_flight_bytes => max_in_flight_bytes: usize,
    output_bytes => max_output_bytes: usize,
    hello => hello_timeout: Duration,
    partial_frame => frame_timeout: Duration,
    idle => idle_timeout: Duration,
});

alias_fields!(NodeStats {
    connections_overdue => connections_timed_out: u64,
    gets_waited => gets_from_disk: u64,
    retries_recognised => retries_deduplicated: u64,
    new_names => incarnation_renewals: u64,
});

alias_fields!(ShardRequest {
    ticket => rpc_id: u64,
    ask => request: ReplicaRequest,
});

alias_fields!(ShardConfig {
    secret => context_secret: u64,
});

alias_fields!(ServeOptions {
    listener => client_listener: Option<TcpListener>,
    peers => peer_listener: Option<TcpListener>,
    drain => drain_timeout: Duration,
});

alias_fields!(Finding {
    outcome => result: Result<String, StartError>,
});

alias_fields!(StartResources {
    listener => client_listener: Option<TcpListener>,
    peers => peer_listener: Option<TcpListener>,
});

alias_fields!(Requirements {
    listen => client_address: Option<SocketAddr>,
    peers => peer_address: Option<SocketAddr>,
});
