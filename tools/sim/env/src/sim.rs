//! The simulation's interface for tests.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;

use crate::env::{NodeState, SimEnv};
use crate::exec::{Executor, KERNEL, StepResult};
use crate::rng::Rng;
use crate::trace::Tag;

/// Nodes with their disks, tasks and a clock, all driven by one seed. Dropping it drops every task.
pub struct Sim {
    executor: Rc<Executor>,
    nodes: RefCell<BTreeMap<String, Rc<NodeState>>>,
}

impl Sim {
    /// Starts at virtual time zero. The same seed and the same calls give the same history.
    pub fn new(seed: u64) -> Self {
        // A seed must replay whatever this thread has run before.
        coronet_lsm::env::clear_buffer_pool();
        Sim { executor: Rc::new(Executor::new(seed)), nodes: RefCell::new(BTreeMap::new()) }
    }

    pub fn seed(&self) -> u64 {
        self.executor.seed()
    }

    /// From now on the poll of a task takes 1 ns instead of about 1 µs. All nodes share one clock, so
    /// longer polls limit the whole simulation to a million per second.
    pub fn make_polls_instant(&self) {
        self.executor.make_polls_instant();
    }

    /// A generator for the test's own choices.
    pub fn rng(&self) -> Rng {
        self.executor.fork_rng()
    }

    /// The environment of a node's current process. The first call creates the node with an empty
    /// disk.
    pub fn node_env(&self, name: &str) -> SimEnv {
        let mut nodes = self.nodes.borrow_mut();
        if let Some(node) = nodes.get(name) {
            return SimEnv::new(&self.executor, node, self.executor.current_process(node.id()));
        }
        let id = u32::try_from(nodes.len() + 1).unwrap_or(u32::MAX);
        let node = Rc::new(NodeState::new(id, &self.executor));
        nodes.insert(name.to_owned(), Rc::clone(&node));
        SimEnv::new(&self.executor, &node, self.executor.add_node(id))
    }

    /// Runs until `future` completes.
    ///
    /// # Panics
    /// If no task or timer is left and the future is not complete; the message has the seed.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.executor.block_on(future)
    }

    /// Runs for a span of virtual time.
    pub fn run_for(&self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let limit = self.executor.now().saturating_add(nanos);
        while matches!(self.executor.step(Some(limit)), StepResult::Ran | StepResult::Root) {}
    }

    /// Runs at most `events` steps (task polls, timers, I/O completions); returns how many ran,
    /// fewer only if nothing is left to run.
    pub fn run_events(&self, events: u64) -> u64 {
        (0..events).find(|_| self.executor.step(None) == StepResult::Idle).unwrap_or(events)
    }

    /// Cuts a node's power: its process ends, and a random part of the unsynced changes survives.
    /// Returns the environment of the next process. Environments, files and engines of the old one
    /// fail from now on.
    pub fn crash(&self, env: &SimEnv) -> SimEnv {
        let owner = self.executor.end_process(env.node().id());
        env.node().disk().lose_power();
        SimEnv::new(&self.executor, env.node(), owner)
    }

    /// Kills a node's process; the host stays up. Completed writes survive; writes in progress are
    /// complete, partial or absent, or land up to 50 ms later, while the next process runs.
    pub fn kill(&self, env: &SimEnv) -> SimEnv {
        let owner = self.executor.end_process(env.node().id());
        for (id, delay) in env.node().disk().kill_process() {
            let at = env.now().after(delay).0;
            let node = Rc::clone(env.node());
            let executor = Rc::clone(&self.executor);
            let complete = move || {
                node.disk().complete_late_write(id);
                executor.record_event(Tag::Write, id, at);
            };
            self.executor.schedule(KERNEL, at, Box::new(complete));
        }
        SimEnv::new(&self.executor, env.node(), owner)
    }

    /// Pauses a node's process, like SIGSTOP: its tasks, timers and completions wait.
    pub fn pause(&self, env: &SimEnv) {
        self.executor.pause(env.node().id());
    }

    /// Resumes a paused process; timers that expired during the pause fire now.
    pub fn resume(&self, env: &SimEnv) {
        self.executor.resume(env.node().id());
    }

    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.executor.now())
    }

    /// Folds an observation of the test into the trace hash.
    pub fn record_event(&self, a: u64, b: u64) {
        self.executor.record_event(Tag::Observation, a, b);
    }

    /// Hash over each scheduling decision, I/O completion, fault and observation.
    pub fn trace_hash(&self) -> u64 {
        self.executor.trace_hash()
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        self.executor.close();
    }
}
