//! What needs a person on this node. `coronet status` exits with 0 only if no node lists anything.

use std::time::Duration;

use coronet_net::report::Concern;
use coronet_probe::{Bug, seeded};
use coronet_text::format_count;

use super::health::STALL_TIMEOUT;
use super::{ClusterReport, CoreReport, Health};

/// One WAL segment. With less, writes succeed only until the prepared segments are full.
const MIN_FREE_BYTES: u64 = 32 << 20;
/// After a boot, NTP may still be about to set the clock.
const CLOCK_GRACE_PERIOD: Duration = Duration::from_secs(30);
const SECONDS_PER_DAY: u64 = 86_400;
/// As in the alert `CoronetCertificateExpires`.
const MIN_CERTIFICATE_DAYS: u64 = 14;
/// As in the alert `CoronetRegionLags`.
const MAX_REGION_LAG: Duration = Duration::from_secs(300);

pub(crate) fn list_concerns(
    cores: &[CoreReport],
    cluster: &ClusterReport,
    health: &Health,
    certificate_expiry: Option<u64>,
) -> Vec<Concern> {
    let uptime = cluster.now.since(health.started);
    let checks = [
        ("not_serving", check_service(health, uptime)),
        ("disk_full", check_disk(cluster, health).filter(|_| !seeded(Bug::FullDiskUnreported))),
        ("damage", check_damage(cores)),
        ("rebuilding", check_rebuild(cores)),
        ("unreachable", check_members(cluster).filter(|_| !health.is_starting())),
        ("clock", check_clock(cluster).filter(|_| uptime >= CLOCK_GRACE_PERIOD)),
        ("certificate", certificate_expiry.and_then(|at| check_certificate(cluster, at))),
        ("users", check_users(cores)),
        ("region_lag", check_regions(cluster, uptime)),
    ];
    let found = checks.into_iter().filter_map(|(kind, text)| Some(Concern::new(kind, text?)));
    found.chain(cluster.concerns.iter().cloned()).collect()
}

fn check_service(health: &Health, uptime: Duration) -> Option<String> {
    let is_late = health.is_starting() && uptime >= STALL_TIMEOUT;
    let late_start = is_late.then_some("the node does not finish its start; read its log");
    health.find_failure().or(health.find_exclusion()).or(late_start).map(str::to_owned)
}

fn check_disk(cluster: &ClusterReport, health: &Health) -> Option<String> {
    let effect = match cluster.free_bytes {
        _ if health.is_disk_full() => "the node refuses writes and fetches no partitions",
        Some(..MIN_FREE_BYTES) => "the node will soon refuse writes",
        _ => return None,
    };
    Some(format!("the disk is full; {effect}; free space or delete keys"))
}

fn check_damage(cores: &[CoreReport]) -> Option<String> {
    let keyspaces = cores.iter().flat_map(|core| core.stats.keyspaces.values());
    let ranges: u64 = keyspaces.map(|stats| stats.quarantined_ranges).sum();
    (ranges > 0).then(|| {
        format!("{ranges} ranges of keys are damaged; check the disk, see docs/operating/DAMAGE.md")
    })
}

fn check_rebuild(cores: &[CoreReport]) -> Option<String> {
    let left: u64 = cores.iter().map(|core| core.node_stats().incomplete_partitions).sum();
    (left > 0).then(|| format!("{left} partitions are not rebuilt yet; stop no other node"))
}

fn check_users(cores: &[CoreReport]) -> Option<String> {
    let text = "the file of users cannot be used; the previous users apply, and the node would not \
                start again; its log says what to correct";
    cores.iter().any(|core| core.users.is_outdated).then(|| text.to_owned())
}

fn check_members(cluster: &ClusterReport) -> Option<String> {
    let me = cluster.me.to_string();
    let missed = cluster.members.iter().filter(|member| !member.reachable && member.node != me);
    let addresses = missed.map(|member| member.address.as_str()).collect::<Vec<_>>().join(", ");
    (!addresses.is_empty())
        .then(|| format!("the node does not reach {addresses}; check those nodes and the network"))
}

fn check_clock(cluster: &ClusterReport) -> Option<String> {
    let clock = cluster.clocks.find(&cluster.me.to_string())?;
    clock.wrong.then(|| format!("the clock is {}; check NTP", clock.describe()))
}

fn check_certificate(cluster: &ClusterReport, expires_at: u64) -> Option<String> {
    let seconds_left = expires_at.checked_sub(cluster.wall_seconds);
    let state = match seconds_left.map(|seconds| seconds / SECONDS_PER_DAY) {
        Some(MIN_CERTIFICATE_DAYS..) => return None,
        Some(days) => format!("expires in {}", format_count(days, "day")),
        None => "has expired".to_owned(),
    };
    Some(format!(
        "the certificate or its authority {state}; `coronet certs show` of tls.cert and tls.ca \
         says which; renew it"
    ))
}

fn check_regions(cluster: &ClusterReport, uptime: Duration) -> Option<String> {
    let mut lags = cluster.region_lags.iter();
    let (name, _) = lags.find(|(_, lag)| lag.unwrap_or(uptime) > MAX_REGION_LAG)?;
    Some(format!(
        "the recent writes of region {name} have not arrived; check that `coronet region relay` \
         runs, and read its log"
    ))
}
