//! An environment in which writers, flushes and compactions compete for one core, in virtual time.

use coronet_lsm::env::{AlignedBuf, Env, File, Nanos, OpenMode, TaskClass};
use coronet_sim::{SimEnv, SimFile};
use futures_util::lock::Mutex;
use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Work after which a task's share of the core is computed again.
const SLICE_NANOS: f64 = 50_000.0;

/// Nanoseconds per byte that a writer, a flush and a compaction write, in the order of [`TaskClass`].
pub type Costs = [f64; 3];

#[derive(Default)]
struct Scheduler {
    /// Locked while the class works.
    queues: [Mutex<()>; 3],
    urgency: Cell<f64>,
    polled_class: Cell<Option<TaskClass>>,
}

#[derive(Clone)]
pub struct SharedCore {
    env: SimEnv,
    costs: Costs,
    scheduler: Rc<Scheduler>,
}

impl SharedCore {
    pub fn new(env: SimEnv, costs: Costs) -> Self {
        SharedCore { env, costs, scheduler: Rc::default() }
    }

    /// Takes the time that `class` needs for `bytes`, with the shares of the server's task queues.
    pub async fn process_bytes(&self, class: TaskClass, bytes: usize) {
        let queues = &self.scheduler.queues;
        let _working = queues[class as usize].lock().await;
        let mut nanos_left = bytes as f64 * self.costs[class as usize];
        while nanos_left > 0.0 {
            let shares = [1000.0, 400.0, 200.0 + 800.0 * self.scheduler.urgency.get()];
            let working = queues.iter().zip(shares).filter(|(queue, _)| queue.try_lock().is_none());
            let stretch = working.map(|(_, share)| share).sum::<f64>() / shares[class as usize];
            self.sleep(Duration::from_nanos((nanos_left.min(SLICE_NANOS) * stretch) as u64)).await;
            nanos_left -= SLICE_NANOS;
        }
    }
}

#[derive(Clone)]
pub struct ChargedFile {
    file: SimFile,
    core: SharedCore,
    /// The class that pays for writes; `None` unless the file is an SSTable.
    payer: Option<TaskClass>,
}

impl File for ChargedFile {
    fn read_unit(&self) -> usize {
        self.file.read_unit()
    }

    async fn read_at(&self, offset: u64, len: usize) -> io::Result<AlignedBuf> {
        self.file.read_at(offset, len).await
    }

    async fn write_at(&self, offset: u64, buf: AlignedBuf) -> (io::Result<()>, AlignedBuf) {
        if let Some(class) = self.payer {
            self.core.process_bytes(class, buf.len()).await;
        }
        self.file.write_at(offset, buf).await
    }

    async fn write_synced_at(&self, offset: u64, buf: AlignedBuf) -> (io::Result<()>, AlignedBuf) {
        self.file.write_synced_at(offset, buf).await
    }

    async fn sync(&self) -> io::Result<()> {
        self.file.sync().await
    }

    async fn len(&self) -> io::Result<u64> {
        self.file.len().await
    }

    async fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len).await
    }
}

impl Env for SharedCore {
    type File = ChargedFile;

    fn spawn(&self, class: TaskClass, task: impl Future<Output = ()> + 'static) {
        let scheduler = self.scheduler.clone();
        let mut task = Box::pin(task);
        let tracked = std::future::poll_fn(move |context| {
            scheduler.polled_class.set(Some(class));
            task.as_mut().poll(context)
        });
        self.env.spawn(class, tracked);
    }

    fn is_disk_half_empty(&self, dir: &Path) -> bool {
        self.env.is_disk_half_empty(dir)
    }

    fn set_compaction_urgency(&self, urgency: f64) {
        self.scheduler.urgency.set(urgency);
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> io::Result<ChargedFile> {
        let is_table = path.extension().is_some_and(|extension| extension == "sst");
        let payer = self.scheduler.polled_class.get().filter(|_| is_table);
        Ok(ChargedFile { file: self.env.open(path, mode).await?, core: self.clone(), payer })
    }

    fn now(&self) -> Nanos {
        self.env.now()
    }

    fn wall_micros(&self) -> u64 {
        self.env.wall_micros()
    }

    fn random(&self) -> u64 {
        self.env.random()
    }

    async fn sleep(&self, duration: Duration) {
        self.env.sleep(duration).await;
    }

    async fn coop(&self) {
        self.env.coop().await;
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.env.remove(path).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.env.rename(from, to).await
    }

    async fn link(&self, existing: &Path, new: &Path) -> io::Result<()> {
        self.env.link(existing, new).await
    }

    async fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.env.create_dir_all(path).await
    }

    async fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.env.remove_dir(path).await
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.env.list(dir).await
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.env.sync_dir(dir).await
    }
}
