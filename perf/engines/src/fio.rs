//! Measures random reads of the device: fio on the SSTables of Coronet.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::BenchError;
use crate::record::{Latency, Outcome};
use crate::spec::Job;
use crate::usage::{Usage, read_load_average};

/// Size of a data block of Coronet.
const BLOCK_BYTES: u64 = 4 << 10;

pub fn is_installed() -> bool {
    Command::new("fio").arg("--version").output().is_ok_and(|output| output.status.success())
}

/// Reads the SSTables in the directory of `job` with as many reads in flight as the job has.
pub fn run_job(job: &Job) -> Result<Outcome, BenchError> {
    let tables = list_sstables(&job.dir)?;
    let names: Vec<_> = tables.iter().map(|path| path.to_string_lossy()).collect();
    let load_before = read_load_average();
    let output = Command::new("taskset")
        .args(["-c", &job.cpu.to_string(), "fio", "--name=cold", "--output-format=json"])
        .args(["--readonly", "--rw=randread", "--direct=1", "--ioengine=io_uring"])
        .args(["--time_based", "--randrepeat=0", "--norandommap"])
        .arg(format!("--iodepth={}", job.clients()))
        .arg(format!("--bs={BLOCK_BYTES}"))
        .arg(format!("--runtime={}ms", job.seconds().as_millis()))
        .arg(format!("--filename={}", names.join(":")))
        .output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let json: Value = serde_json::from_str(&text[text.find('{').unwrap_or(0)..])?;
    let fio = &json["jobs"][0];
    let seconds = read_number(&fio["read"]["runtime"]) / 1e3;
    let reads = read_number(&fio["read"]["total_ios"]);
    let bytes = reads as u64 * BLOCK_BYTES;
    let percentiles = &fio["read"]["clat_ns"]["percentile"];
    Ok(Outcome {
        subject: "fio".to_owned(),
        workload: job.workload.name().to_owned(),
        planned: None,
        value_bytes: job.sizes.value_bytes,
        operations: reads as u64,
        logical_written: 0,
        logical_read: bytes,
        run: Usage {
            seconds,
            cpu_seconds: (read_number(&fio["usr_cpu"]) + read_number(&fio["sys_cpu"])) / 100.0
                * seconds,
            device_read: bytes,
            process_read: bytes,
            ..Usage::default()
        },
        settle: Usage::default(),
        reads: Latency {
            count: reads as u64,
            p50: read_micros(percentiles, "50.000000"),
            p99: read_micros(percentiles, "99.000000"),
            p999: read_micros(percentiles, "99.900000"),
            max: read_number(&fio["read"]["clat_ns"]["max"]) / 1e3,
        },
        writes: Latency::default(),
        scans: Latency::default(),
        missing: 0,
        space_bytes: 0,
        live_bytes: job.sizes.live_bytes(),
        peak_memory: 0,
        load: [load_before, read_load_average()],
        notes: vec![format!("{} files, {BLOCK_BYTES} byte reads", tables.len())],
    })
}

fn read_number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(0.0)
}

/// fio reports latencies in nanoseconds.
fn read_micros(latencies: &Value, name: &str) -> f64 {
    read_number(&latencies[name]) / 1e3
}

fn list_sstables(dir: &Path) -> Result<Vec<PathBuf>, BenchError> {
    let mut tables = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            tables.push(path);
        }
    }
    tables.sort();
    if tables.is_empty() {
        Err(format!("{} has no SSTables: run fillrandom first", dir.display()).into())
    } else {
        Ok(tables)
    }
}
