//! The executor: tasks, timers and virtual time.
//!
//! Tasks and timers belong to a process. Its end drops all of them at once, as a crash does.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use coronet_lsm::env::TaskClass;

use crate::rng::Rng;
use crate::trace::{Tag, Trace};
use crate::waker::{ReadyQueue, TaskWaker};

/// One process of a node, from its start to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessId {
    pub(crate) node: u32,
    pub(crate) number: u32,
}

/// Owns what outlives the processes of the nodes, whose numbers start at 1.
pub(crate) const KERNEL: ProcessId = ProcessId { node: 0, number: 0 };

const ROOT_TASK_ID: u64 = u64::MAX;

type LocalTask = Pin<Box<dyn Future<Output = ()>>>;
type Action = Box<dyn FnOnce()>;
/// Time and tie-breaker: timers fire in this order.
pub(crate) type TimerKey = (u64, u64);

struct Task {
    owner: ProcessId,
    class: TaskClass,
    /// `None` while the task is being polled.
    future: Option<LocalTask>,
    waker: Arc<TaskWaker>,
}

struct Timer {
    owner: ProcessId,
    action: Action,
}

struct State {
    now: u64,
    rng: Rng,
    trace: Trace,
    next_id: u64,
    tasks: BTreeMap<u64, Task>,
    timers: BTreeMap<TimerKey, Timer>,
    /// Number of the current process of each node.
    processes: BTreeMap<u32, u32>,
    /// Paused nodes and their deferred work.
    paused: BTreeMap<u32, DeferredWork>,
    is_closed: bool,
    are_polls_instant: bool,
    /// Of the task that runs.
    class: TaskClass,
}

impl State {
    fn is_alive(&self, owner: ProcessId) -> bool {
        !self.is_closed && self.processes.get(&owner.node) == Some(&owner.number)
    }
}

/// Tasks woken and timers fired while their node was paused.
#[derive(Default)]
struct DeferredWork {
    tasks: Vec<u64>,
    timers: Vec<Timer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepResult {
    /// A task was polled or a timer fired.
    Ran,
    /// The root future is ready; the caller polls it.
    Root,
    Limit,
    Idle,
}

pub(crate) struct Executor {
    seed: u64,
    state: RefCell<State>,
    ready: Arc<ReadyQueue>,
}

impl Executor {
    pub(crate) fn new(seed: u64) -> Self {
        Executor {
            seed,
            ready: Arc::default(),
            state: RefCell::new(State {
                now: 0,
                rng: Rng::new(seed),
                trace: Trace::new(),
                next_id: 1,
                tasks: BTreeMap::new(),
                timers: BTreeMap::new(),
                processes: BTreeMap::from([(KERNEL.node, KERNEL.number)]),
                paused: BTreeMap::new(),
                is_closed: false,
                are_polls_instant: false,
                class: TaskClass::Foreground,
            }),
        }
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    pub(crate) fn now(&self) -> u64 {
        self.state.borrow().now
    }

    pub(crate) fn running_class(&self) -> TaskClass {
        self.state.borrow().class
    }

    pub(crate) fn make_polls_instant(&self) {
        self.state.borrow_mut().are_polls_instant = true;
    }

    pub(crate) fn fork_rng(&self) -> Rng {
        self.state.borrow_mut().rng.fork()
    }

    pub(crate) fn record_event(&self, tag: Tag, a: u64, b: u64) {
        self.state.borrow_mut().trace.record_event(tag, a, b);
    }

    pub(crate) fn trace_hash(&self) -> u64 {
        self.state.borrow().trace.digest()
    }

    pub(crate) fn is_alive(&self, owner: ProcessId) -> bool {
        self.state.borrow().is_alive(owner)
    }

    pub(crate) fn add_node(&self, node: u32) -> ProcessId {
        self.state.borrow_mut().processes.insert(node, 0);
        ProcessId { node, number: 0 }
    }

    pub(crate) fn current_process(&self, node: u32) -> ProcessId {
        let number = self.state.borrow().processes.get(&node).copied().unwrap_or(0);
        ProcessId { node, number }
    }

    /// Ends the current process of a node with its tasks and timers, and starts the next one.
    pub(crate) fn end_process(&self, node: u32) -> ProcessId {
        let mut state = self.state.borrow_mut();
        let deferred = state.paused.remove(&node);
        let number = state.processes.entry(node).or_insert(0);
        *number += 1;
        let next = ProcessId { node, number: *number };
        state.trace.record_event(Tag::Crash, u64::from(node), u64::from(next.number));
        let tasks: Vec<Task> =
            state.tasks.extract_if(.., |_, task| task.owner.node == node).map(|t| t.1).collect();
        let timers: Vec<Timer> =
            state.timers.extract_if(.., |_, timer| timer.owner.node == node).map(|t| t.1).collect();
        drop(state);
        // Dropped outside the borrow: destructors may call the environment.
        drop(tasks);
        drop(timers);
        drop(deferred);
        next
    }

    /// Defers a node's tasks and timers until [`Executor::resume`].
    pub(crate) fn pause(&self, node: u32) {
        let mut state = self.state.borrow_mut();
        state.trace.record_event(Tag::Pause, u64::from(node), 0);
        state.paused.entry(node).or_default();
    }

    /// Makes the deferred work of a paused node due now.
    pub(crate) fn resume(&self, node: u32) {
        let mut state = self.state.borrow_mut();
        state.trace.record_event(Tag::Pause, u64::from(node), 1);
        let Some(deferred) = state.paused.remove(&node) else { return };
        for timer in deferred.timers {
            let key = (state.now, state.next_id);
            state.next_id += 1;
            state.timers.insert(key, timer);
        }
        self.ready.with_tasks(|ready| ready.extend(deferred.tasks));
    }

    pub(crate) fn is_paused(&self, node: u32) -> bool {
        self.state.borrow().paused.contains_key(&node)
    }

    /// Drops all tasks and timers: those that hold an environment form a reference cycle with the
    /// executor.
    pub(crate) fn close(&self) {
        let mut state = self.state.borrow_mut();
        state.is_closed = true;
        let tasks = std::mem::take(&mut state.tasks);
        let timers = std::mem::take(&mut state.timers);
        let paused = std::mem::take(&mut state.paused);
        drop(state);
        drop(paused);
        drop(tasks);
        drop(timers);
    }

    pub(crate) fn spawn(&self, owner: ProcessId, class: TaskClass, future: LocalTask) {
        if !self.is_alive(owner) {
            return; // spawned by a destructor of a crashed task
        }
        let waker = {
            let mut state = self.state.borrow_mut();
            let id = state.next_id;
            state.next_id += 1;
            let waker = TaskWaker::new(id, &self.ready);
            let task = Task { owner, class, future: Some(future), waker: Arc::clone(&waker) };
            state.tasks.insert(id, task);
            state.trace.record_event(Tag::Spawn, id, class as u64);
            waker
        };
        waker.wake();
    }

    /// Runs `action` at virtual time `at`, unless the owner ends before.
    pub(crate) fn schedule(&self, owner: ProcessId, at: u64, action: Action) -> TimerKey {
        let mut state = self.state.borrow_mut();
        let key = (at, state.next_id);
        state.next_id += 1;
        if state.is_alive(owner) {
            state.timers.insert(key, Timer { owner, action });
        }
        key
    }

    pub(crate) fn cancel(&self, key: TimerKey) {
        let timer = self.state.borrow_mut().timers.remove(&key);
        drop(timer);
    }

    /// Fires a due timer, else polls a random ready task, else advances the clock to the next
    /// timer.
    pub(crate) fn step(&self, limit: Option<u64>) -> StepResult {
        let mut state = self.state.borrow_mut();
        if limit.is_some_and(|limit| state.now >= limit) {
            return StepResult::Limit;
        }
        let next_timer = state.timers.first_key_value().map(|(key, _)| *key);
        if let Some(key) = next_timer.filter(|key| key.0 <= state.now) {
            return self.fire_timer(state, key);
        }
        let rng = &mut state.rng;
        let picked = self.ready.with_tasks(|ready| {
            (!ready.is_empty()).then(|| {
                let at = rng.index(ready.len());
                ready.swap_remove(at)
            })
        });
        match (picked, next_timer) {
            (Some(ROOT_TASK_ID), _) => StepResult::Root,
            (Some(id), _) => {
                drop(state);
                self.poll(id);
                StepResult::Ran
            }
            (None, Some(key)) => match limit.filter(|limit| *limit < key.0) {
                Some(limit) => {
                    state.now = limit;
                    StepResult::Limit
                }
                None => {
                    state.now = key.0;
                    self.fire_timer(state, key)
                }
            },
            (None, None) => match limit {
                // Idle: the clock advances to the limit.
                Some(limit) => {
                    state.now = limit;
                    StepResult::Limit
                }
                None => StepResult::Idle,
            },
        }
    }

    fn fire_timer(&self, mut state: std::cell::RefMut<'_, State>, key: TimerKey) -> StepResult {
        let timer = state.timers.remove(&key);
        state.trace.record_event(Tag::Timer, key.0, key.1);
        if let Some(timer) = timer {
            if let Some(deferred) = state.paused.get_mut(&timer.owner.node) {
                deferred.timers.push(timer);
                return StepResult::Ran;
            }
            drop(state);
            (timer.action)();
        }
        StepResult::Ran
    }

    fn poll(&self, id: u64) {
        let taken = {
            let mut state = self.state.borrow_mut();
            let owner = state.tasks.get(&id).map(|task| task.owner.node);
            if let Some(deferred) = owner.and_then(|node| state.paused.get_mut(&node)) {
                deferred.tasks.push(id); // stays marked as queued, so wakers do not queue it again
                return;
            }
            // Each poll costs 0.1 to 2.1 µs, so that a loop of yields cannot stop the clock.
            let cost = if state.are_polls_instant { 1 } else { 100 + state.rng.below(2_000) };
            state.now += cost;
            let now = state.now;
            state.trace.record_event(Tag::Poll, id, now);
            let State { tasks, class, .. } = &mut *state;
            tasks.get_mut(&id).and_then(|task| {
                *class = task.class;
                task.waker.start_poll();
                let future = task.future.take()?;
                Some((future, Arc::clone(&task.waker)))
            })
        };
        let Some((mut future, waker)) = taken else { return };
        let waker = Waker::from(waker);
        let done = poll_task(&mut future, &waker).is_ready();
        let gone = {
            let mut state = self.state.borrow_mut();
            state.class = TaskClass::Foreground;
            match state.tasks.get_mut(&id) {
                Some(task) if !done => {
                    task.future = Some(future);
                    None
                }
                // Finished, or the task crashed its own node.
                _ => Some((state.tasks.remove(&id), future)),
            }
        };
        drop(gone);
    }

    /// Runs until `future` completes.
    pub(crate) fn block_on<F: Future>(&self, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        let root = TaskWaker::new(ROOT_TASK_ID, &self.ready);
        root.wake_by_ref();
        let waker = Waker::from(Arc::clone(&root));
        loop {
            match self.step(None) {
                StepResult::Ran | StepResult::Limit => {}
                StepResult::Idle => {
                    panic!("seed={}: deadlock: {}", self.seed, self.describe_deadlock())
                }
                StepResult::Root => {
                    root.start_poll();
                    self.record_event(Tag::Poll, ROOT_TASK_ID, self.now());
                    if let Poll::Ready(out) = future.as_mut().poll(&mut Context::from_waker(&waker))
                    {
                        self.ready.with_tasks(|ready| ready.retain(|id| *id != ROOT_TASK_ID));
                        return out;
                    }
                }
            }
        }
    }

    fn describe_deadlock(&self) -> String {
        let state = self.state.borrow();
        let mut text = format!(
            "nothing is ready and no timer is set at {} ns after {} events; waiting tasks:",
            state.now,
            state.trace.events()
        );
        for (id, task) in &state.tasks {
            text.push_str(&format!(" #{id} {:?} of node {};", task.class, task.owner.node));
        }
        text
    }
}

/// `perf/counts` finds the instructions of tasks by the name of this function.
#[inline(never)]
fn poll_task(task: &mut LocalTask, waker: &Waker) -> Poll<()> {
    task.as_mut().poll(&mut Context::from_waker(waker))
}
