//! Runs one workload on one engine, in its own process.

use std::fs;

use crate::BenchError;
use crate::coronet::{self, Measurement};
use crate::fjalls::Fjall;
use crate::peer::{self, Peer};
use crate::record::{Kind, Outcome};
use crate::spec::{Job, Subject};
use crate::usage::{
    Usage, UsageSnapshot, drop_page_cache, measure_disk_usage, read_load_average, read_peak_memory,
};

pub fn run_job(job: &Job) -> Result<Outcome, BenchError> {
    if job.workload.is_fresh() && job.dir.exists() {
        fs::remove_dir_all(&job.dir)?;
    }
    fs::create_dir_all(&job.dir)?;
    drop_page_cache(&job.dir)?;
    let load_before = read_load_average();
    let measurement = match job.subject {
        Subject::Coronet | Subject::CoronetTiered => coronet::run_job(job)?,
        #[cfg(feature = "rocksdb")]
        Subject::Rocksdb | Subject::RocksdbAsync => {
            measure_workload(&crate::rocks::Rocks::open(job)?, job)?
        }
        #[cfg(not(feature = "rocksdb"))]
        Subject::Rocksdb | Subject::RocksdbAsync => {
            return Err("built without RocksDB: omit --no-rocksdb".into());
        }
        Subject::Fjall => measure_workload(&Fjall::open(job)?, job)?,
    };
    let recorder = &measurement.recorder;
    Ok(Outcome {
        subject: job.subject.name().to_owned(),
        workload: job.workload.name().to_owned(),
        value_bytes: job.sizes.value_bytes,
        operations: recorder.operations,
        planned: job.planned_operations(),
        logical_written: recorder.entries_written * job.sizes.entry_bytes(),
        logical_read: recorder.entries_read * job.sizes.entry_bytes(),
        run: measurement.run,
        settle: measurement.settle,
        reads: recorder.summarize_latency(Kind::Read),
        writes: recorder.summarize_latency(Kind::Write),
        scans: recorder.summarize_latency(Kind::Scan),
        missing: recorder.missing,
        space_bytes: measure_disk_usage(&job.dir)?,
        live_bytes: job.sizes.live_bytes(),
        peak_memory: read_peak_memory(),
        load: [load_before, read_load_average()],
        notes: measurement.notes,
    })
}

fn measure_workload(peer: &impl Peer, job: &Job) -> Result<Measurement, BenchError> {
    let (recorder, run) = peer::run_job(peer, job)?;
    let mut settle = Usage::default();
    if job.workload.has_writes() {
        let from = UsageSnapshot::now(&job.dir)?;
        peer.settle()?;
        settle = from.measure_usage(&job.dir)?;
    }
    Ok(Measurement { recorder, run, settle, notes: peer.format_notes() })
}
