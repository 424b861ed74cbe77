//! Measures a disk through the runtime of the node.
//!
//! The file has no name, so the kernel frees it however the process ends.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use coronet_server::rt::{CoresConfig, RtEnv, executor};
use futures_util::future::try_join_all;
use hdrhistogram::Histogram;

const MAX_FILE_BYTES: u64 = 2 << 30;
/// The file takes at most 1/4 of the free space.
const FREE_SPACE_DIVISOR: u64 = 4;
const CHUNK_BYTES: usize = 1 << 20;
/// One core cannot saturate a fast disk with small reads.
const MAX_READING_CORES: usize = 16;

pub struct DiskSpeed {
    /// Per second, like the next two.
    pub written_bytes: f64,
    pub read_bytes: f64,
    pub random_reads: f64,
    pub sync_p50: Duration,
    pub sync_p99: Duration,
}

#[derive(Clone, Copy)]
enum Load {
    Write,
    Read,
    RandomRead,
    SyncedWrite,
}

#[derive(Clone)]
struct Probe {
    path: PathBuf,
    bytes: u64,
    /// Of each load.
    time: Duration,
}

struct Sample {
    per_second: f64,
    micros: Histogram<u64>,
}

pub(super) fn choose_file_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    let share = stat.f_bavail.saturating_mul(stat.f_frsize) / FREE_SPACE_DIVISOR;
    Ok(share.clamp(1, MAX_FILE_BYTES).next_multiple_of(CHUNK_BYTES as u64))
}

pub(super) fn measure_disk(
    dir: &Path,
    bytes: u64,
    time: Duration,
    cpus: &[usize],
) -> io::Result<DiskSpeed> {
    let file = tempfile::tempfile_in(dir)?;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
    let mut probe = Probe { path, bytes, time: time / 4 };
    let written = probe.run(Load::Write, cpus)?;
    // The file system would answer reads of unwritten blocks without the disk.
    probe.bytes = bytes.min(written.micros.len() * CHUNK_BYTES as u64);
    let read = probe.run(Load::Read, cpus)?;
    let random = probe.run(Load::RandomRead, cpus)?;
    let syncs = probe.run(Load::SyncedWrite, cpus)?.micros;
    Ok(DiskSpeed {
        written_bytes: written.per_second * CHUNK_BYTES as f64,
        read_bytes: read.per_second * CHUNK_BYTES as f64,
        random_reads: random.per_second,
        sync_p50: Duration::from_micros(syncs.value_at_quantile(0.5)),
        sync_p99: Duration::from_micros(syncs.value_at_quantile(0.99)),
    })
}

impl Probe {
    /// The rate is that of all cores, the latencies are those of the first.
    fn run(&self, load: Load, cpus: &[usize]) -> io::Result<Sample> {
        let count = if matches!(load, Load::RandomRead) { MAX_READING_CORES } else { 1 };
        let cores = CoresConfig { cpus: cpus.iter().copied().take(count).collect() };
        let probe = self.clone();
        let cores = executor::start(&cores, move |core| probe.run_on_core(core.env, load));
        let samples = cores.map_err(io::Error::other)?.join().into_iter();
        let mut samples =
            samples.map(|it| it.map_err(io::Error::other)?).collect::<io::Result<Vec<_>>>()?;
        let per_second = samples.iter().map(|sample| sample.per_second).sum();
        Ok(Sample { per_second, ..samples.swap_remove(0) })
    }

    async fn run_on_core(self, env: RtEnv, load: Load) -> io::Result<Sample> {
        let (len, depth, mode) = match load {
            Load::Write => (CHUNK_BYTES, 8, OpenMode::ReadWrite),
            Load::Read => (CHUNK_BYTES, 8, OpenMode::Read),
            Load::RandomRead => (PAGE_BYTES, 32, OpenMode::Read),
            Load::SyncedWrite => (PAGE_BYTES, 1, OpenMode::ReadWrite),
        };
        let file = env.open(&self.path, mode).await?;
        if matches!(load, Load::Write) {
            file.set_len(self.bytes).await?;
        }
        // Some disks compress.
        let noise: Vec<u8> = (0..len / 8).flat_map(|_| env.random().to_le_bytes()).collect();
        let micros = RefCell::new(Histogram::new(3).map_err(io::Error::other)?);
        let next = Cell::new(0);
        let start = Instant::now();
        let repeat = async || -> io::Result<()> {
            let mut buf = AlignedBuf::copy_of(&noise);
            loop {
                let is_random = matches!(load, Load::RandomRead);
                let index = if is_random { env.random() } else { next.replace(next.get() + 1) };
                let offset = index % (self.bytes / len as u64) * len as u64;
                let issued = Instant::now();
                let result;
                (result, buf) = match load {
                    Load::Write => file.write_at(offset, buf).await,
                    Load::SyncedWrite => file.write_synced_at(offset, buf).await,
                    Load::Read | Load::RandomRead => {
                        (file.read_at(offset, len).await.map(drop), buf)
                    }
                };
                result?;
                let now = Instant::now();
                micros
                    .borrow_mut()
                    .record((now - issued).as_micros() as u64)
                    .map_err(io::Error::other)?;
                if now - start >= self.time {
                    return Ok(());
                }
            }
        };
        try_join_all((0..depth).map(|_| repeat())).await?;
        if matches!(load, Load::Write) {
            file.sync().await?;
        }
        let micros = micros.into_inner();
        Ok(Sample { per_second: micros.len() as f64 / start.elapsed().as_secs_f64(), micros })
    }
}
