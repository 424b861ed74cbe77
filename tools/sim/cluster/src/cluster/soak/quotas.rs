//! Transactions in two regions: each creates a quota unless it exists, and adds to it.
//!
//! In the end both regions must have each acknowledged increment, and none twice.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_sim::SimEnv;

use crate::cluster::applications::Failure;
use crate::cluster::clients::Directory;
use crate::cluster::pace::Pace;
use crate::cluster::requests::{RESPONSE_TIMEOUT, call_redis, with_timeout};
use crate::cluster::world::World;

const MAX_PAUSE: Duration = Duration::from_millis(400);
/// Both regions begin a key at about the same time.
const TRANSACTIONS_PER_KEY: usize = 8;

#[derive(Default)]
struct Tally {
    acknowledged: i64,
    in_doubt: i64,
}

pub(super) struct Quotas {
    env: SimEnv,
    pace: Rc<Pace>,
    tallies: RefCell<Vec<Tally>>,
    started: Cell<usize>,
    is_stopped: Cell<bool>,
}

fn format_key(number: usize) -> String {
    format!("quota/{number}")
}

impl Quotas {
    pub(super) fn start(world: &World) -> Rc<Self> {
        let this = Rc::new(Quotas {
            env: world.sim.node_env("quotas"),
            pace: Rc::clone(&world.pace),
            tallies: RefCell::default(),
            started: Cell::new(0),
            is_stopped: Cell::new(false),
        });
        for region in world.regions() {
            let run = Rc::clone(&this).run_client(Rc::clone(&region.directory));
            this.env.spawn(TaskClass::Foreground, run);
        }
        this
    }

    async fn run_client(self: Rc<Self>, directory: Directory) {
        while !self.is_stopped.get() {
            let number = self.started.replace(self.started.get() + 1) / TRANSACTIONS_PER_KEY;
            self.tallies.borrow_mut().resize_with(number + 1, Tally::default);
            let key = format_key(number);
            let reply =
                self.send(&directory, &format!("MULTI\nSET {key} 0 NX\nINCR {key}\nEXEC")).await;
            match reply.as_deref().map(|reply| reply.strip_prefix('-').map(Failure::from_text)) {
                Some(None) => self.tallies.borrow_mut()[number].acknowledged += 1,
                Some(Some(failure)) if !failure.is_in_doubt => {}
                _ => self.tallies.borrow_mut()[number].in_doubt += 1,
            }
            let pause = MAX_PAUSE * (self.env.random() % 100) as u32 / 100; // below 100
            self.env.sleep(self.pace.stretch_pause(self.env.now(), pause, MAX_PAUSE)).await;
        }
    }

    async fn send(&self, directory: &Directory, commands: &str) -> Option<String> {
        let nodes: Vec<_> = directory.borrow().iter().flatten().cloned().collect();
        let node = nodes.get(self.env.random() as usize % nodes.len().max(1))?.clone();
        with_timeout(&self.env, RESPONSE_TIMEOUT, call_redis(&self.env, node, commands)).await?
    }

    pub(super) fn stop(&self, world: &World) {
        self.is_stopped.set(true);
        let keys = (0..self.tallies.borrow().len()).map(|number| format_key(number).into_bytes());
        world.history.borrow_mut().other_keys.extend(keys);
    }

    /// Runs once the regions are equal.
    pub(super) fn check_results(&self, world: &World) {
        for (number, tally) in self.tallies.borrow().iter().enumerate() {
            let key = format_key(number);
            let expected = tally.acknowledged..=tally.acknowledged + tally.in_doubt;
            for region in world.regions() {
                let reply = world.sim.block_on(self.send(&region.directory, &format!("GET {key}")));
                let count = match reply.as_deref().and_then(|reply| reply.lines().last()) {
                    Some("$-1") => Some(0),
                    digits => digits.and_then(|digits| digits.parse().ok()),
                };
                if !count.is_some_and(|count| expected.contains(&count)) {
                    let what = format!("data type: a quota is {reply:?} instead of {expected:?}");
                    world.history.borrow_mut().report_violation(key.as_bytes(), &what);
                }
            }
            world.history.borrow_mut().acknowledged += tally.acknowledged.unsigned_abs();
        }
    }
}
