//! Reads what `coronet bench --json` of release 57a38a05 printed.

use serde_json::{Value, json};

use super::json::STORAGE;
use crate::bench::report::Report;
use crate::bench::workload::{Mix, Workload};

/// Decodes the report of any release. One of 57a38a05 has no time series, histograms or quorums,
/// and is taken to have drawn its keys uniformly, the default.
pub fn decode_report(mut report: Value) -> serde_json::Result<Report> {
    if report.get("workload").is_some() {
        return serde_json::from_value(report);
    }
    let later = json!({
        "command": "coronet bench", "processes": 1, "quorums": "R=? W=?", "workload": {},
        "events": [], "nodes": [], "series": [],
    });
    add_members(Some(&mut report), later);
    for op in ["get", "put"] {
        add_members(report.get_mut(op), json!({"failed": 0, "histogram_us": []}));
    }
    let storage = STORAGE.iter().map(|&(old, new)| (new, report["storage"][old].clone())).collect();
    add_members(report.get_mut("storage"), storage);

    let mut report: Report = serde_json::from_value(report)?;
    let read = report.read_percent.min(100);
    report.workload = Workload {
        keys: report.keys,
        value_size: u32::try_from(report.value_size).unwrap_or(u32::MAX),
        mix: Mix { read, update: 100 - read, ..Mix::default() },
        ..Workload::default()
    };
    // The old throughput includes failed requests.
    report.throughput *= 1.0 - report.failed_share();
    Ok(report)
}

fn add_members(object: Option<&mut Value>, members: Value) {
    if let (Some(Value::Object(object)), Value::Object(members)) = (object, members) {
        object.extend(members);
    }
}
