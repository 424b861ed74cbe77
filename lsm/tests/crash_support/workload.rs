//! Concurrent writers, a reader and maintenance, which run until the test ends them with a crash.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{
    Engine, Error, Keyspace, KeyspaceId, KeyspaceOptions, Millis, SyncMode, WriteBatch,
};
use coronet_sim::{Rng, SimEnv};

use super::model::{Model, StoredValue};
use super::recreated::RECREATED;
use super::{
    DEFAULT_TTL, KEYSPACES, draw_policy, read_clock, scan_keyspace, scan_keyspaces, to_model_key,
};
use crate::engine_support::make_revision;

/// An engine under load.
pub struct Workload {
    env: SimEnv,
    pub engine: Engine<SimEnv>,
    model: Rc<RefCell<Model>>,
    rng: RefCell<Rng>,
    keys: u64,
    /// Start of the range that keys are currently taken from. `None` takes them from everywhere, so
    /// that all SSTables overlap.
    window: Option<Cell<u64>>,
    /// Writes to several keyspaces, with and without an expiry.
    is_wide: bool,
    /// Values resemble each other, and most batches say so.
    has_revisions: Cell<bool>,
    is_stopping: Cell<bool>,
    running: Cell<usize>,
    uncommitted: Cell<usize>,
    /// Reads may fail, because the test injects faults.
    pub can_reads_fail: Cell<bool>,
}

/// A unique value: the number of the write as text, then pseudo-random bytes.
pub fn make_value(number: u64, op: usize, len: usize) -> Vec<u8> {
    let mut value = format!("{number}.{op}:").into_bytes();
    let start = value.len();
    value.resize(start.max(len), 0);
    Rng::new(number ^ (op as u64) << 48).fill(&mut value[start..]);
    value
}

impl Workload {
    /// Uses only the default keyspace, without expiries.
    pub fn new(
        env: &SimEnv,
        engine: Engine<SimEnv>,
        model: &Rc<RefCell<Model>>,
        rng: Rng,
    ) -> Rc<Self> {
        Self::with_width(env, engine, model, rng, false)
    }

    /// A wide workload needs all of `super::KEYSPACES`.
    pub fn with_width(
        env: &SimEnv,
        engine: Engine<SimEnv>,
        model: &Rc<RefCell<Model>>,
        mut rng: Rng,
        is_wide: bool,
    ) -> Rc<Self> {
        let is_clustered = rng.below(3) == 0;
        let keys = if is_clustered { rng.range(500, 4_000) } else { rng.range(5, 200) };
        Rc::new(Workload {
            env: env.clone(),
            engine,
            model: Rc::clone(model),
            rng: RefCell::new(rng),
            keys,
            window: is_clustered.then(Cell::default),
            is_wide,
            has_revisions: Cell::new(false),
            is_stopping: Cell::new(false),
            running: Cell::new(0),
            uncommitted: Cell::new(0),
            can_reads_fail: Cell::new(false),
        })
    }

    pub fn use_revisions(&self) {
        self.has_revisions.set(true);
    }

    pub fn start(self: &Rc<Self>) {
        for _ in 0..self.draw_below(3) + 1 {
            self.spawn_task(|this| async move { this.write_until_stopped().await });
        }
        self.spawn_task(|this| async move { this.read_until_stopped().await });
        self.spawn_task(|this| async move { this.maintain_until_stopped().await });
        if self.is_wide {
            self.spawn_task(|this| async move { this.recreate_until_stopped().await });
        }
    }

    /// Waits until all tasks have finished their current operation.
    pub async fn stop(&self) {
        self.is_stopping.set(true);
        while self.running.get() > 0 || self.uncommitted.get() > 0 {
            self.env.sleep(Duration::from_millis(1)).await;
        }
    }

    fn spawn_task<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        task: impl FnOnce(Rc<Self>) -> F,
    ) {
        self.running.set(self.running.get() + 1);
        let this = Rc::clone(self);
        let task = task(Rc::clone(self));
        self.env.spawn(TaskClass::Foreground, async move {
            task.await;
            this.running.set(this.running.get() - 1);
        });
    }

    fn draw_below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn draw_keyspace(&self) -> KeyspaceId {
        if self.is_wide { KEYSPACES[self.draw_below(3) as usize] } else { KeyspaceId::DEFAULT }
    }

    fn draw_key(&self) -> Vec<u8> {
        let number = match &self.window {
            _ if self.has_revisions.get() && self.draw_below(8) > 0 => self.draw_below(3),
            Some(window) => {
                if self.draw_below(60) == 0 {
                    window.set(self.draw_below(self.keys));
                }
                window.get() + self.draw_below(40)
            }
            None => self.draw_below(self.keys),
        };
        // The tail gives keys different lengths and shared prefixes.
        let tail = if number.is_multiple_of(3) { "/with/a/longer/tail" } else { "" };
        format!("key/{number:05}{tail}").into_bytes()
    }

    async fn pause(&self, max_micros: u64) {
        let pause = Duration::from_micros(self.draw_below(max_micros));
        self.env.sleep(pause).await;
    }

    async fn write_until_stopped(self: Rc<Self>) {
        let is_pipelined = self.draw_below(2) == 0;
        while !self.is_stopping.get() {
            match self.write_batch() {
                Ok(result) if is_pipelined => {
                    let this = Rc::clone(&self);
                    self.uncommitted.set(self.uncommitted.get() + 1);
                    self.env.spawn(TaskClass::Foreground, async move {
                        result.await;
                        this.uncommitted.set(this.uncommitted.get() - 1);
                    });
                    self.pause(200).await;
                }
                Ok(result) => {
                    result.await;
                    self.pause(30).await;
                }
                Err(error) => {
                    let backoff_ms = if let Error::Busy { retry_after_ms } = error {
                        u64::from(retry_after_ms).max(1)
                    } else {
                        5
                    };
                    self.env.sleep(Duration::from_millis(backoff_ms)).await;
                }
            }
        }
    }

    /// Writes one batch. The future completes when the model has the result of the commit.
    fn write_batch(self: &Rc<Self>) -> Result<impl Future<Output = ()> + 'static, Error> {
        let number = self.model.borrow().total;
        let mut batch = WriteBatch::new();
        let mut ops = Vec::new();
        let count = if self.draw_below(4) == 0 { 1 + self.draw_below(12) } else { 1 };
        for op in 0..count as usize {
            let keyspace = self.draw_keyspace();
            let key = self.draw_key();
            let name = to_model_key(keyspace, &key);
            batch.in_keyspace(keyspace);
            if self.draw_below(5) == 0 {
                batch.delete(&key);
                ops.push((name, None));
                continue;
            }
            let max = if self.draw_below(8) == 0 { 6000 } else { 300 };
            let mut value = make_value(number, op, self.draw_below(max) as usize);
            if self.has_revisions.get() && self.draw_below(10) > 0 {
                value.extend(make_revision(&make_value(number, op, value.len() % 50)));
            }
            let now = read_clock(&self.env);
            let mut expires_at = Millis(u64::MAX);
            if self.is_wide && self.draw_below(3) == 0 {
                expires_at = Millis(now.0 + self.draw_below(60));
                batch.put_until(&key, &value, expires_at);
            } else {
                if keyspace == KEYSPACES[2] {
                    expires_at = Millis(now.0 + DEFAULT_TTL.as_millis() as u64);
                }
                batch.put(&key, &value);
            }
            ops.push((name, Some(StoredValue { value, expires_at })));
        }
        match self.has_revisions.get().then(|| self.draw_below(10)) {
            None | Some(0) => {}
            Some(1) => batch.mark_originals(),
            Some(_) => batch.mark_revisions(),
        }
        let durability =
            if self.draw_below(2) == 0 { SyncMode::Durable } else { SyncMode::Buffered };
        let commit = self.engine.write(&batch, durability)?;
        let at = self.model.borrow_mut().record_write(ops, durability, commit.seq());
        let model = Rc::clone(&self.model);
        Ok(async move {
            let result = commit.await;
            model.borrow_mut().record_result(at, result);
        })
    }

    async fn read_until_stopped(self: Rc<Self>) {
        while !self.is_stopping.get() {
            match self.draw_below(20) {
                0 => self.verify_scan().await,
                1..=3 => self.verify_multi_get().await,
                _ => self.verify_get().await,
            }
            self.pause(300).await;
        }
    }

    fn accept_read_error(&self, error: &Error) {
        assert!(self.can_reads_fail.get(), "read failed: {error}");
    }

    async fn verify_get(&self) {
        let keyspace = self.draw_keyspace();
        let key = self.draw_key();
        let committed = self.model.borrow().committed_len();
        let now = read_clock(&self.env);
        let handle = self.engine.keyspace(keyspace).expect("the keyspace exists");
        match handle.get(&key).await {
            Ok(value) => {
                let name = to_model_key(keyspace, &key);
                self.model.borrow_mut().check_get(&name, value.as_deref(), committed, now);
            }
            Err(error) => self.accept_read_error(&error),
        }
    }

    async fn verify_multi_get(&self) {
        let keyspace = self.draw_keyspace();
        let keys: Vec<Vec<u8>> = (0..8).map(|_| self.draw_key()).collect();
        let committed = self.model.borrow().committed_len();
        let now = read_clock(&self.env);
        let handle = self.engine.keyspace(keyspace).expect("the keyspace exists");
        match handle.multi_get(&keys).await {
            Ok(values) => {
                assert_eq!(values.len(), keys.len());
                for (key, value) in keys.iter().zip(values) {
                    let name = to_model_key(keyspace, key);
                    self.model.borrow_mut().check_get(&name, value.as_deref(), committed, now);
                }
            }
            Err(error) => self.accept_read_error(&error),
        }
    }

    async fn verify_scan(&self) {
        // The snapshot may lack batches that were written after `from` was read; `check_scan`
        // accepts any prefix from the committed one on.
        let from = self.model.borrow().committed_len();
        let now = read_clock(&self.env);
        match scan_keyspaces(&self.engine).await {
            Ok(contents) => {
                let model = self.model.borrow();
                model.check_scan(&contents, from, model.len(), now);
            }
            Err(error) => self.accept_read_error(&error),
        }
    }

    async fn maintain_until_stopped(self: Rc<Self>) {
        while !self.is_stopping.get() {
            self.pause(40_000).await;
            // Maintenance may fail if the test injects faults.
            let done = match self.draw_below(8) {
                0 => {
                    let policy = draw_policy(&mut self.rng.borrow_mut());
                    self.engine.set_policy(policy).await
                }
                1 | 2 => self.engine.compact().await,
                3 if self.is_wide => self.alter_random_options().await,
                _ => self.engine.flush().await,
            };
            if let Err(error) = done {
                self.accept_read_error(&error);
            }
        }
    }

    async fn alter_random_options(&self) -> coronet_lsm::Result<()> {
        let options = KeyspaceOptions {
            memtable_percent: Some(20 + self.draw_below(80) as u32),
            block_bytes: Some(1 << (9 + self.draw_below(4))),
            filter_prefix_bytes: Some(self.draw_below(16) as u32),
            ..KeyspaceOptions::default()
        };
        self.engine.alter_keyspace(KEYSPACES[1], options).await
    }

    /// Creates, fills, checks and drops a keyspace repeatedly.
    async fn recreate_until_stopped(self: Rc<Self>) {
        while !self.is_stopping.get() {
            self.pause(20_000).await;
            let done = match self.engine.keyspace(RECREATED) {
                Ok(_) if self.draw_below(2) == 0 => {
                    self.model.borrow_mut().recreated.begin_drop();
                    let dropped = self.engine.drop_keyspace(RECREATED).await;
                    dropped.map(|()| self.model.borrow_mut().recreated.confirm_drop())
                }
                Ok(keyspace) => self.fill_and_check_keyspace(&keyspace).await,
                Err(_) => {
                    self.model.borrow_mut().recreated.begin_create();
                    let options = KeyspaceOptions::default();
                    match self.engine.create_keyspace(RECREATED, options).await {
                        // The keyspace still exists, because an earlier drop failed.
                        Err(Error::Keyspace { .. }) => Ok(()),
                        created => {
                            created.map(|_| self.model.borrow_mut().recreated.confirm_create())
                        }
                    }
                }
            };
            if let Err(error) = done {
                self.accept_read_error(&error);
            }
        }
    }

    async fn fill_and_check_keyspace(
        &self,
        keyspace: &Keyspace<SimEnv>,
    ) -> coronet_lsm::Result<()> {
        for _ in 0..self.draw_below(6) {
            let key = self.draw_key();
            let value = self.model.borrow().recreated.format_value();
            let commit = match keyspace.put(&key, value.as_bytes()) {
                Err(Error::Busy { .. }) => break,
                written => written?,
            };
            if commit.await.is_ok() {
                self.model.borrow_mut().recreated.record_write(key);
            }
        }
        let found = scan_keyspace(keyspace).await?;
        self.model.borrow().recreated.check_contents(Some(&found));
        Ok(())
    }
}
