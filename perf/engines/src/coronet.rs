//! Coronet's engine in the runtime of a node: one executor with one io_uring; clients are tasks.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{CompactionPolicy, Engine, Error, Options, ScanRange, SyncMode, WriteBatch};
use coronet_server::rt::{CoreContext, CoresConfig, RtEnv, executor};
use futures_util::future::{FutureExt, join_all};

use crate::BenchError;
use crate::keys::{Random, Values, build_key};
use crate::ops::{Op, SharedState, Stream};
use crate::peer::{SYNC_INTERVAL, WRITER_INTERVAL};
use crate::record::{Kind, Recorder};
use crate::spec::{Job, Subject};
use crate::usage::{Usage, UsageSnapshot};
use crate::window::Window;

/// Operations of a client between two yields; about 10 us if all data is in memory.
const OPS_BETWEEN_YIELDS: u64 = 16;

/// The fan-out of the leveled trees in the comparison; the default is 4.
const TIERED_POLICY: &str = "tiered(fanout=10)";

pub struct Measurement {
    pub recorder: Recorder,
    /// Resources used while the workload ran.
    pub run: Usage,
    /// Resources used by the flushes and compactions that the workload left behind.
    pub settle: Usage,
    pub notes: Vec<String>,
}

/// Shared by all clients: histograms and values of 256 clients would not fit into the CPU caches.
struct ClientState {
    recorder: RefCell<Recorder>,
    values: RefCell<Values>,
}

pub fn run_job(job: &Job) -> Result<Measurement, BenchError> {
    let cores = CoresConfig { cpus: vec![job.cpu] };
    let owned = job.clone();
    let cores = executor::start(&cores, move |context: CoreContext| async move {
        run_on_core(context.env, &owned).await.map_err(|error| error.to_string())
    })?;
    let mut results = cores.join();
    Ok(results.pop().ok_or("no core ran: check --cpu")???)
}

fn build_options(job: &Job) -> Result<Options, BenchError> {
    let policy = match job.subject {
        Subject::CoronetTiered => TIERED_POLICY.parse()?,
        _ => CompactionPolicy::leveled(),
    };
    let memtable = job.sizes.memtable_bytes;
    Ok(Options {
        memtable_bytes: memtable,
        wal_segment_bytes: (memtable as u64 / 2).next_multiple_of(4096),
        sync_interval: SYNC_INTERVAL,
        cache_bytes: job.cache_bytes(),
        compaction: policy.sized(job.sizes.level1_bytes(), memtable as u64),
        scrub_bytes_per_second: 0,
        ..Options::default()
    })
}

async fn run_on_core(env: RtEnv, job: &Job) -> Result<Measurement, BenchError> {
    let engine = Engine::open(env.clone(), &job.dir, build_options(job)?).await?;
    let (recorder, run) = measure_workload(&env, &engine, job).await?;
    let from = UsageSnapshot::now(&job.dir)?;
    if job.workload.has_writes() {
        engine.flush().await?;
        engine.compact().await?;
    }
    let settle = from.measure_usage(&job.dir)?;
    let notes = format_notes(&engine);
    engine.close().await?;
    Ok(Measurement { recorder, run, settle, notes })
}

async fn measure_workload(
    env: &RtEnv,
    engine: &Engine<RtEnv>,
    job: &Job,
) -> Result<(Recorder, Usage), BenchError> {
    let clients = job.clients();
    let shared = SharedState::new(job);
    let window = Window::start(job);
    let from = RefCell::new(None);
    let observer = async {
        let warm_up = window.remaining_warm_up();
        if !warm_up.is_zero() {
            env.sleep(warm_up).await;
        }
        *from.borrow_mut() = Some(UsageSnapshot::now(&job.dir)?);
        Ok::<_, BenchError>(())
    };
    let state = Rc::new(ClientState {
        recorder: RefCell::default(),
        values: RefCell::new(Values::new(job.sizes.value_bytes, 7)),
    });
    let workers = join_all((0..clients).map(|client| {
        let stream = Stream::new(job, &shared, client, clients);
        let task_env = env.clone();
        let engine = engine.clone();
        let state = Rc::clone(&state);
        let work = async move { run_client(&task_env, &engine, stream, window, &state).await };
        let (task, done) = work.remote_handle();
        env.spawn(TaskClass::Foreground, task);
        done
    }));
    let writer = async {
        match job.workload {
            workload if workload.has_writer() => write_steadily(env, engine, job, window).await,
            _ => Ok(Recorder::default()),
        }
    };
    let (observed, workers, writer) = futures_util::join!(observer, workers, writer);
    workers.into_iter().chain([observed]).collect::<Result<(), _>>()?;
    let mut total = state.recorder.take();
    total.merge(&writer?);
    let from = from.into_inner().ok_or("the run ended before its warm-up: report this bug")?;
    Ok((total, from.measure_usage(&job.dir)?))
}

async fn run_client(
    env: &RtEnv,
    engine: &Engine<RtEnv>,
    mut stream: Stream,
    window: Window,
    state: &ClientState,
) -> Result<(), BenchError> {
    let mut batch = WriteBatch::new();
    for n in 1_u64.. {
        let Some(op) = stream.next() else { break };
        let start = Instant::now();
        if window.is_over(start) {
            break;
        }
        let found = execute_op(env, engine, &op, &state.values, &mut batch).await?;
        if window.is_recorded(start) {
            state.recorder.borrow_mut().record_op(&op, found, start.elapsed());
        }
        // Operations on cached data never wait, so the task must yield explicitly.
        if n.is_multiple_of(OPS_BETWEEN_YIELDS) {
            env.coop().await;
        }
    }
    Ok(())
}

/// Returns the number of entries found.
async fn execute_op(
    env: &RtEnv,
    engine: &Engine<RtEnv>,
    op: &Op,
    values: &RefCell<Values>,
    batch: &mut WriteBatch,
) -> Result<usize, BenchError> {
    match op {
        Op::Put(index) => {
            batch.clear();
            batch.put(&build_key(*index), values.borrow_mut().next());
            write_batch(env, engine, batch).await.map(|()| 0)
        }
        Op::Get(index) => read_key(engine, *index).await,
        Op::MultiGet(indexes) => {
            let keys: Vec<_> = indexes.iter().map(|index| build_key(*index).to_vec()).collect();
            Ok(engine.multi_get(&keys).await?.iter().flatten().count())
        }
        Op::Modify(index) => {
            let found = read_key(engine, *index).await?;
            batch.clear();
            batch.put(&build_key(*index), values.borrow_mut().next());
            write_batch(env, engine, batch).await?;
            Ok(found)
        }
        Op::Scan(index, steps) => {
            let range = ScanRange { start: build_key(*index).to_vec(), end: None };
            let mut scan = engine.scan(range).await?;
            let mut found = 0;
            while found < *steps && scan.entry().is_some() {
                found += 1;
                scan.advance().await?;
            }
            Ok(found)
        }
    }
}

/// Returns 0 or 1. Does not copy the value, like `get_pinned` of RocksDB.
async fn read_key(engine: &Engine<RtEnv>, index: u64) -> Result<usize, BenchError> {
    Ok(engine.get_with(&build_key(index), |value| usize::from(value.is_some())).await?)
}

async fn write_batch(
    env: &RtEnv,
    engine: &Engine<RtEnv>,
    batch: &WriteBatch,
) -> Result<(), BenchError> {
    loop {
        match engine.write(batch, SyncMode::Buffered) {
            Ok(commit) => return Ok(commit.await.map(drop)?),
            Err(Error::Busy { retry_after_ms }) => {
                env.sleep(Duration::from_millis(retry_after_ms.into())).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Writes at a fixed rate while the client reads. Each interval starts all writes that are due.
async fn write_steadily(
    env: &RtEnv,
    engine: &Engine<RtEnv>,
    job: &Job,
    window: Window,
) -> Result<Recorder, BenchError> {
    let mut recorder = Recorder::default();
    let mut random = Random::new(11);
    let mut values = Values::new(job.sizes.value_bytes, 11);
    let started = Instant::now();
    let mut written = 0;
    while !window.is_over(Instant::now()) {
        let due = (started.elapsed().as_secs_f64() * job.write_rate() as f64) as u64;
        let mut writes = Vec::new();
        // Limits the burst after a delay to 64 writes.
        let due = due.min(written + 64);
        while written < due {
            let mut batch = WriteBatch::new();
            batch.put(&build_key(random.draw_below(job.sizes.keys)), values.next());
            writes.push(async move {
                let start = Instant::now();
                write_batch(env, engine, &batch).await?;
                Ok::<_, BenchError>((start, start.elapsed()))
            });
            written += 1;
        }
        for write in join_all(writes).await {
            let (start, latency) = write?;
            if window.is_recorded(start) {
                recorder.add_latency(Kind::Write, latency);
                recorder.entries_written += 1;
            }
        }
        env.sleep(WRITER_INTERVAL).await;
    }
    Ok(recorder)
}

fn format_notes(engine: &Engine<RtEnv>) -> Vec<String> {
    let stats = engine.stats();
    let levels: Vec<String> = (stats.level_bytes.iter().zip(&stats.level_runs))
        .map(|(bytes, runs)| format!("{} MiB/{runs}", bytes >> 20))
        .collect();
    vec![
        format!("levels (size/runs) {}", levels.join(" ")),
        format!(
            "cache hits {:.1} %, SSTables per read {:.2}, delayed {} ms, stalled {} ms, \
             paced {} ms",
            stats.cache_hit_rate() * 100.0,
            stats.read_amplification(),
            stats.write_delay_micros / 1000,
            stats.write_stall_micros / 1000,
            stats.compaction_paced_micros / 1000
        ),
        format!(
            "written: WAL {} MiB in {} batches, flush {} MiB, compaction {} MiB",
            stats.wal_bytes >> 20,
            stats.wal_writes,
            stats.flush_bytes >> 20,
            stats.compaction_write_bytes >> 20
        ),
    ]
}
