//! The peak rates that the cost model gives a machine, and the resource that limits each.

use std::collections::BTreeMap;
use std::time::Duration;

use super::disk::DiskSpeed;
use super::tuning::Remark;

/// Microseconds of CPU time per unit of work.
const COSTS: &str = include_str!("../../../../perf/results/costs.json");
const REPLICAS: f64 = 3.0;
/// Per write and replica. The sum is the write amplification of `perf/large_tree/overwrite.py`.
const WAL_KIB: f64 = 1.2;
const TABLE_KIB: f64 = 6.1;
/// A write can wait for the running sync and then for its own, and should take at most 2 ms.
const MAX_SYNC_P99: Duration = Duration::from_millis(1);

/// The units of work of all nodes for a write, a read from disk and a read from memory, each of
/// 1 KiB. Segments, wakeups and syncs are those of the loads `24 x 8` in `perf/results/model.md`.
const WORK: [(&str, [f64; 3]); 11] = [
    ("read", [0.0, 2.0, 2.0]),
    ("write", [REPLICAS, 0.0, 0.0]),
    ("written_kib", [REPLICAS, 0.0, 0.0]),
    ("rpc", [2.0, 1.0, 1.0]),
    ("client_segment", [0.37, 0.64, 0.25]),
    ("peer_segment", [0.56, 0.15, 0.15]),
    ("wire_kib", [6.0, 1.4, 1.4]),
    ("wakeup", [0.25, 0.03, 0.03]),
    ("sync", [0.04, 0.0, 0.0]),
    ("disk_read", DISK_READS),
    ("table_kib", [REPLICAS * TABLE_KIB, 0.0, 0.0]),
];
const DISK_READS: [f64; 3] = [1.0, 1.0, 0.0];
const RECEIVED_KIB: [f64; 3] = [3.5, 0.2, 0.2];
const SENT_KIB: [f64; 3] = [2.5, 1.2, 1.2];
/// The shares of the three kinds of requests.
const MIXES: [(&str, [f64; 3]); 3] = [
    ("writes", [1.0, 0.0, 0.0]),
    ("90 % reads", [0.1, 0.9, 0.0]),
    ("cached reads", [0.0, 0.0, 1.0]),
];

pub(super) fn describe_speed(disk: &DiskSpeed) -> [Remark; 4] {
    let syncs =
        format!("p50 {} us, p99 {} us", disk.sync_p50.as_micros(), disk.sync_p99.as_micros());
    [
        Remark::ok("disk writes", format!("{:.0} MB/s", disk.written_bytes / 1e6)),
        Remark::ok("disk reads", format!("{:.0} MB/s", disk.read_bytes / 1e6)),
        Remark::ok("random reads", format!("{:.0} of 4 KiB per second", disk.random_reads)),
        if disk.sync_p99 <= MAX_SYNC_P99 {
            Remark::ok("synced writes", syncs)
        } else {
            let found = format!("{syncs}: durable writes will hardly meet a p99 of 2 ms");
            Remark::warn("synced writes", found, "# use a local SSD with power-loss protection")
        },
    ]
}

/// The requests per second that one such machine adds to a cluster.
pub fn estimate_rates(
    disk: &DiskSpeed,
    cpus: f64,
    network_mbits: Option<u64>,
) -> serde_json::Result<[Remark; 3]> {
    let prices: BTreeMap<&str, f64> = serde_json::from_str(COSTS)?;
    Ok(MIXES.map(|(name, shares)| {
        let mean =
            |work: [f64; 3]| work.iter().zip(shares).map(|(it, share)| it * share).sum::<f64>();
        let cpu_micros: f64 = WORK.iter().map(|(unit, work)| prices[unit] * mean(*work)).sum();
        let stored_bytes = shares[0] * REPLICAS * 1024.0;
        // Compactions read about as much as they write.
        let bulk = stored_bytes
            * ((WAL_KIB + TABLE_KIB) / disk.written_bytes + TABLE_KIB / disk.read_bytes);
        let random = mean(DISK_READS) / disk.random_reads;
        let bits = mean(RECEIVED_KIB).max(mean(SENT_KIB)) * 1024.0 * 8.0;
        let mut limits = vec![(cpus * 1e6 / cpu_micros, "the CPUs")];
        let part = if bulk > random { "the disk's bandwidth" } else { "the disk's random reads" };
        limits.extend((random > 0.0).then_some((1.0 / (bulk + random), part)));
        limits.extend(network_mbits.map(|mbits| (mbits as f64 * 1e6 / bits, "the network")));
        limits.sort_by(|a, b| a.0.total_cmp(&b.0));
        let limits =
            limits.iter().map(|(rate, by)| format!("{}/s by {by}", round_to_two_digits(*rate)));
        Remark::ok(name, format!("limited to {}", limits.collect::<Vec<_>>().join(", then ")))
    }))
}

fn round_to_two_digits(rate: f64) -> u64 {
    let unit = 10_u64.pow((rate as u64).max(10).ilog10() - 1);
    (rate / unit as f64).round() as u64 * unit
}
