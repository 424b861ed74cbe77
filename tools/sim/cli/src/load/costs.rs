//! The file of prices that `perf/model/run.py` writes.

use std::collections::BTreeMap;

use coronet_sim_cluster::service_times::{DiskTimes, ServiceTimes};

/// The prices of the disk are optional.
pub fn parse_costs(text: &str) -> Result<(ServiceTimes, DiskTimes), String> {
    let mut prices: BTreeMap<String, f64> =
        serde_json::from_str(text).map_err(|e| e.to_string())?;
    if !prices.values().all(|micros| (0.0..=1e6).contains(micros)) {
        return Err("a time is outside 0 to 1e6 µs".to_owned());
    }
    let mut take = |name| prices.remove(name).unwrap_or(0.0);
    let disk_times = DiskTimes { disk_read: take("disk_read"), table_kib: take("table_kib") };
    let times = serde_json::from_value(serde_json::json!(prices)).map_err(|e| e.to_string())?;
    Ok((times, disk_times))
}
