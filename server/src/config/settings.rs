//! The table of settings: name, bounds, field, default and help of each.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use coronet_net::limits::MAX_VALUE_LIMIT_BYTES;
use coronet_text::format_bytes;
use toml::Value;

use super::setting::Setting;
use super::value::{
    parse_listen_address, read_boolean, read_control_cores, read_count, read_data_cores,
    read_duration, read_size, read_text, read_word,
};
use super::{cluster, expand_path};
use crate::node::BlindWrites;

/// In the order of the example file.
#[rustfmt::skip] // one layout for all entries
pub(super) const SETTINGS: &[Setting] = &[
    Setting::new("data_dir", |c, v| set_field(&mut c.data_dir, read_path(v)))
        .example("/var/lib/coronet")
        .help("Everything that the node stores, on a file system with direct I/O. Required."),
    Setting::new("insecure", |c, v| set_field(&mut c.insecure, read_boolean(v)))
        .default("false")
        .help("Listen on addresses that other machines can reach, even without TLS or users."),
    Setting::new("partitions", |c, v| set_field(&mut c.partitions, read_partitions(v)))
        .default("1024")
        .help("A power of two from 16 to 32768, the same on all nodes. Fixed at the first start."),
    Setting::new("listen.clients", |c, v| set_field(&mut c.clients, read_address(v)))
        .default("127.0.0.1:4720")
        .help("Address for clients of the binary protocol."),
    Setting::new("listen.peers", |c, v| set_field(&mut c.peers, read_address(v)))
        .default("127.0.0.1:4721")
        .help("Address for the other nodes of a cluster."),
    Setting::new("listen.http", |c, v| set_field(&mut c.http, read_address(v).map(Some)))
        .example("127.0.0.1:4722")
        .help("Address for HTTP and metrics; by default 2 ports above listen.clients."),
    Setting::new("listen.resp", |c, v| set_field(&mut c.resp.address, read_address(v).map(Some)))
        .example("127.0.0.1:6379")
        .help("Address for Redis clients; not served by default."),
    Setting::new("tls.cert", |c, v| set_field(&mut c.security.cert, read_path(v)))
        .example("/etc/coronet/node.crt")
        .help("Certificate of this node, from `coronet certs create`. All ports then use TLS."),
    Setting::new("tls.key", |c, v| set_field(&mut c.security.key, read_path(v)))
        .example("/etc/coronet/node.key")
        .help("Private key of tls.cert."),
    Setting::new("tls.ca", |c, v| set_field(&mut c.security.ca, read_path(v)))
        .example("/etc/coronet/ca.crt")
        .help("Authorities that certify nodes and users. All three files reload when they change."),
    Setting::new("auth.users", |c, v| set_field(&mut c.security.users, read_path(v)))
        .example("/etc/coronet/users.toml")
        .help("Users and their rights, from `coronet user`. The file reloads when it changes."),
    Setting::new("cores.data", |c, v| set_field(&mut c.data_cores, read_data_cores(v)))
        .auto("all")
        .help("Number of data cores, all, or CPUs as in 0-3,6. With auto, a data directory keeps \
               its data cores, and a new one gets the CPUs that control cores, interrupts, TLS and \
               a CPU quota leave."),
    Setting::new("cores.control", |c, v| set_field(&mut c.control_cores, read_control_cores(v)))
        .auto("shared")
        .help("CPUs of the control cores as in 6-7, or shared:N to run N of them on data cores. \
               auto is shared, but if cores.data is auto, too, a new cluster node with 4 CPUs or \
               more gives them a quarter."),
    Setting::new("cluster.name",
        |c, v| set_field(&mut c.cluster.name, read_text(v).map(str::to_owned)))
        .default("coronet")
        .help("Nodes with another name are refused."),
    Setting::new("cluster.initial_nodes",
        |c, v| set_field(&mut c.cluster.initial_nodes, cluster::read_nodes(v)))
        .example("10.0.0.1:4721, 10.0.0.2:4721, 10.0.0.3:4721")
        .help("Peer addresses of the nodes that found a cluster, the same on all nodes. An \
               empty node joins if one of them is a member, or waits for `coronet cluster create`."),
    Setting::new("cluster.join",
        |c, v| set_field(&mut c.cluster.join, read_text(v).map(|at| Some(at.to_owned()))))
        .example("10.0.0.1:4720")
        .help("Client address of any node of the running cluster that this node joins."),
    Setting::new("cluster.replace",
        |c, v| set_field(&mut c.cluster.replace, cluster::read_node_id(v).map(Some)))
        .example("e2dd0fab7bf8198c77e7e1dd7f6efddb")
        .help("Id of a node with a lost disk, whose place this one takes without a commit."),
    Setting::new("cluster.advertise_address",
        |c, v| set_field(&mut c.cluster.advertise_address,
            read_text(v).and_then(str::parse).map(Some)))
        .example("10.0.0.1:4721")
        .help("Host name or IP address, and port, at which other nodes reach this one, \
               if not at listen.peers."),
    Setting::new("cluster.advertise_client_address", |c, v| {
        set_field(&mut c.cluster.advertise_client_address,
            read_text(v).and_then(str::parse).map(Some))
    })
        .example("db1.example:4720")
        .help("Where clients reach this node, if not at listen.clients."),
    Setting::new("cluster.replicas",
        |c, v| set_field(&mut c.cluster.replicas, read_count(v, 1, 7).map(|n| n as u8)))
        .default("3")
        .help("N, the replicas of a key, for keyspaces that do not choose it: 1 to 7. The \
               default keyspace retains its value from the bootstrap."),
    Setting::new("cluster.rack",
        |c, v| set_field(&mut c.cluster.rack, read_text(v).map(str::to_owned)))
        .default("default")
        .help("Failure domain. The replicas of a key are placed on distinct racks."),
    Setting::new("cluster.quorum_mode",
        |c, v| set_field(&mut c.cluster.quorum_mode, cluster::read_quorum_mode(v)))
        .default("sloppy").live()
        .help("For requests that do not choose: sloppy counts fallback replicas, strict does not."),
    Setting::new("cluster.repair_rate",
        |c, v| set_field(&mut c.cluster.repair_rate, read_rate(v, 0)))
        .default("16 MiB").live()
        .help("Bytes per second that anti-entropy may read and send; 0 at the start turns it off."),
    Setting::new("cluster.repair_interval",
        |c, v| set_field(&mut c.cluster.repair_interval, cluster::read_repair_interval(v)))
        .default("60 s")
        .help("Time in which anti-entropy compares all partitions. Tombstones stay for about three \
               intervals; a client library's retry after more than one is refused."),
    Setting::new("cluster.stale_after",
        |c, v| set_field(&mut c.cluster.stale_after, cluster::read_stale_after(v)))
        .default("24 h")
        .help("Time after which an unreachable node is marked as stale: tombstones are collected \
               without it, and it catches up before it serves again."),
    Setting::new("cluster.max_hint_bytes",
        |c, v| set_field(&mut c.cluster.max_hint_bytes, read_size_within(v, 0, 1 << 40)))
        .default("1 GiB")
        .help("Size of the hints for one other node. Beyond it, this node refuses to be its \
               fallback replica, and repairs whole partitions when it is back."),
    Setting::new("cluster.transfer_rate",
        |c, v| set_field(&mut c.cluster.transfer_rate, read_rate(v, 1 << 10)))
        .default("256 MiB")
        .help("Bytes per second that this node may compare and fetch for partitions that it gains \
               or rebuilds."),
    Setting::new("cluster.phi_threshold",
        |c, v| set_field(&mut c.cluster.phi_threshold, read_count(v, 3, 250).map(|phi| phi as u8)))
        .default("8")
        .help("Phi at which a silent node becomes a suspect: 3 to 250. A higher one tolerates \
               longer pauses and detects failures later."),
    Setting::new("cluster.context_secret",
        |c, v| set_field(&mut c.cluster.context_secret,
            read_text(v).map(|secret| Some(secret.to_owned()))))
        .example("32 random characters").secret()
        .help("Authenticates causal contexts; the same on all nodes. By default cluster.name, \
               which prevents accidents but not attacks."),
    Setting::new("memory.block_cache",
        |c, v| set_field(&mut c.block_cache_bytes, read_size_within(v, 1 << 20, 1 << 44).map(Some)))
        .example("8 GiB")
        .help("Cache of all data cores together; by default 1/8 of the available memory."),
    Setting::new("memory.client_buffers",
        |c, v| set_field(&mut c.client_buffer_bytes, read_size_within(v, 1 << 20, 1 << 44)))
        .example("8 GiB")
        .help("Unexecuted requests and unsent replies of all connections; beyond it, large ones \
               are refused. Each data core gets at least 4 times limits.value. The \
               default is 1/8 of the available memory."),
    Setting::new("memory.memtable",
        |c, v| set_field(&mut c.memtable_bytes, read_size_within(v, 1 << 20, 4 << 30)))
        .auto("64 MiB")
        .help("Size at which a memtable is flushed. A data core holds up to 4 times this. auto is \
               1/32 of the memory per core, from 64 to 256 MiB, and lower with less than 1 GiB per core."),
    Setting::new("write.durability", |c, v| set_field(&mut c.buffered_by_default, read_buffered(v)))
        .default("durable").live()
        .help("For writes that do not choose: durable waits for the disk, buffered does not."),
    Setting::new("write.sync_interval",
        |c, v| set_field(&mut c.sync_interval, read_sync_interval(v)))
        .default("50 ms")
        .help("Longest time until a buffered write is synced."),
    super::wal::SEGMENT,
    Setting::new("write.allow_volatile_disk",
        |c, v| set_field(&mut c.allows_volatile_disk, read_boolean(v)))
        .default("false")
        .help("Start even if a reboot or a power failure would lose acknowledged writes, as on a \
               tmpfs or with nobarrier."),
    Setting::new("write.blind", |c, v| set_field(&mut c.blind_writes, read_blind_writes(v)))
        .default("replace").live()
        .help("What a write without causal context does to existing values: replace, or siblings."),
    Setting::new("limits.key",
        |c, v| set_field(&mut c.max_key_bytes, read_size_within(v, 1, 64 << 10)))
        .default("64 KiB")
        .help("Largest key."),
    Setting::new("limits.value",
        |c, v| set_field(&mut c.max_value_bytes,
            read_size_within(v, 1, MAX_VALUE_LIMIT_BYTES.into())))
        .default("16 MiB")
        .help("Largest value, up to 64 MiB."),
    Setting::new("limits.in_flight",
        |c, v| set_field(&mut c.max_in_flight, read_count(v, 1, 65_536)))
        .default("1024")
        .help("Requests in flight per connection."),
    Setting::new("limits.output_buffer",
        |c, v| set_field(&mut c.output_buffer_bytes, read_size_within(v, 64 << 10, 1 << 30)))
        .default("8 MiB")
        .help("Unsent replies of a connection above which its further requests wait."),
    Setting::new("limits.connections",
        |c, v| set_field(&mut c.max_connections, read_count(v, 1, 1_000_000)))
        .auto("12000")
        .help("Client connections of the node. auto is 12000, or what the limit of open files allows."),
    Setting::new("limits.idle_timeout", |c, v| set_field(&mut c.idle_timeout, read_duration(v)))
        .default("0 s")
        .help("Closes connections without requests after this time; 0 never does."),
    Setting::new("limits.commit_timeout",
        |c, v| set_field(&mut c.commit_timeout, read_commit_timeout(v)))
        .default("30 s").live()
        .help("Longest wait for the disk of a write without deadline; then it is in doubt."),
    Setting::new("monitor.slow_request", |c, v| set_field(&mut c.slow_request, read_duration(v)))
        .default("100 ms").live()
        .help("Requests that take this long are logged; 0 turns that off."),
    Setting::new("log.file", |c, v| set_field(&mut c.log_file, read_path(v)))
        .example("/var/log/coronet/coronet.log")
        .help("Log to this file instead of standard error. SIGHUP reopens it."),
    Setting::new("shutdown.delay", |c, v| set_field(&mut c.shutdown_delay, read_duration(v)))
        .auto("10 s")
        .help("How long a node behind a load balancer or with Redis cluster clients still serves \
               after SIGTERM. auto is 10 s."),
    super::resp::CONSISTENCY,
    super::resp::DATABASES,
    super::resp::SCRIPTS,
    super::resp::DISCOVERY,
    super::resp::ADVERTISE_ADDRESS,
    super::resp::TRANSACTIONS,
];

fn set_field<T>(field: &mut T, value: Result<T, String>) -> Result<(), String> {
    *field = value?;
    Ok(())
}

fn read_path(value: &Value) -> Result<Option<PathBuf>, String> {
    read_text(value).and_then(expand_path).map(Some)
}

fn read_address(value: &Value) -> Result<SocketAddr, String> {
    parse_listen_address(&read_word(value))
}

fn read_partitions(value: &Value) -> Result<u32, String> {
    let number = read_count(value, 16, 32_768)?;
    u32::try_from(number)
        .ok()
        .filter(|number| number.is_power_of_two())
        .ok_or_else(|| "must be a power of two from 16 to 32768".to_owned())
}

fn read_size_within(value: &Value, low: u64, high: u64) -> Result<u64, String> {
    let bytes = read_size(value)?;
    if (low..=high).contains(&bytes) {
        return Ok(bytes);
    }
    Err(format!("must be from {} to {}", format_bytes(low), format_bytes(high)))
}

/// Bytes per second: a size, with or without `/s`.
fn read_rate(value: &Value, low: u64) -> Result<u64, String> {
    read_size_within(&read_word(value).trim_end_matches("/s").into(), low, 1 << 40)
}

fn read_buffered(value: &Value) -> Result<bool, String> {
    match read_word(value).as_str() {
        "durable" => Ok(false),
        "buffered" => Ok(true),
        _ => Err("must be \"durable\" or \"buffered\"".to_owned()),
    }
}

fn read_blind_writes(value: &Value) -> Result<BlindWrites, String> {
    match read_word(value).as_str() {
        "replace" => Ok(BlindWrites::Replace),
        "siblings" => Ok(BlindWrites::Siblings),
        _ => Err("must be \"replace\" or \"siblings\"".to_owned()),
    }
}

/// The minimum is 1 ms, which a healthy disk may need for one commit.
fn read_commit_timeout(value: &Value) -> Result<Duration, String> {
    let wait = read_duration(value)?;
    if wait < Duration::from_millis(1) || wait > Duration::from_secs(3600) {
        return Err("must be a duration from 1 ms to 1 h".to_owned());
    }
    Ok(wait)
}

fn read_sync_interval(value: &Value) -> Result<Duration, String> {
    let interval = read_duration(value)?;
    if interval < Duration::from_millis(1) || interval > Duration::from_secs(60) {
        return Err("must be a duration from 1 ms to 60 s".to_owned());
    }
    Ok(interval)
}
