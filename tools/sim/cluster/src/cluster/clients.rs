//! Clients of a simulated cluster. Each connects to any node, reuses, drops and mixes up causal
//! contexts, and retries through other nodes.

mod reads;
mod replaced_disk;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos, TaskClass};
use coronet_net::codec::{DeleteBody, PutBody, Request};
use coronet_net::{Consistency, Durability, Op, Quorum, QuorumMode, RequestHeader};
use coronet_sim::{Rng, SimEnv};

use super::delivery::Delivery;
use super::history::{History, Intent, KeyStyle, Outcome, WriteId, build_value, format_key};
use super::mix::{Action, ContextChoice, Mix};
use super::operations::{self, Operation, StepSelection};
use super::pace::Pace;
use super::reply_checks;
use super::requests::connect;
use super::world::World;
use super::{cart, describe};
use crate::checkers::session::Session;
use crate::record::{EventKind, Lane, Recorder};
use crate::{Client, NodeTransport};

pub const KEY_PREFIX: &[u8] = b"sim/";
/// Bound on the writes of one key; the checks are quadratic in it.
const MAX_WRITES_PER_KEY: usize = 200;

/// Transports of the running nodes, by host.
pub type Directory = Rc<RefCell<Vec<Option<Rc<NodeTransport>>>>>;

/// A causal context and the writes it covers.
#[derive(Clone, Default)]
struct HeldContext {
    bytes: Vec<u8>,
    seen: BTreeSet<WriteId>,
    /// It stems from a read that counted a fallback replica.
    is_sloppy: bool,
}

struct WriteDraft<'a, F> {
    key: &'a [u8],
    held: &'a HeldContext,
    /// Builds the value from the id of the write; `None` deletes the key.
    content: Option<F>,
}

struct ClientState {
    number: usize,
    step: u64,
    session: Session,
}

impl ClientState {
    fn step_id(&self) -> operations::StepId {
        (self.number as u64 + 1, self.step)
    }
}

#[derive(Default)]
struct SharedClientState {
    is_stopping: Cell<bool>,
    running: Cell<usize>,
    /// If set, only these steps are performed.
    selection: Option<StepSelection>,
    /// The keys from which steps draw.
    keys: RefCell<Vec<Vec<u8>>>,
    done: RefCell<Vec<Operation>>,
}

/// All clients of a run; a clone serves one of them.
#[derive(Clone)]
pub struct Clients {
    pub(super) env: SimEnv,
    /// Generator of the current step.
    pub(super) rng: RefCell<Rng>,
    directory: Directory,
    pub(super) history: Rc<RefCell<History>>,
    pace: Rc<Pace>,
    shared: Rc<SharedClientState>,
    pub(super) mix: Mix,
    recorder: Rc<Recorder>,
}

impl Clients {
    /// `env` must not belong to a node.
    pub fn new(env: SimEnv, mut rng: Rng, world: &World, selection: Option<StepSelection>) -> Self {
        let keys = RefCell::new(world.history.borrow().keys());
        let mix = Mix::draw(&mut rng, world.max_value_bytes);
        Clients {
            env,
            rng: RefCell::new(rng),
            directory: Rc::clone(&world.directory),
            history: Rc::clone(&world.history),
            pace: Rc::clone(&world.pace),
            shared: Rc::new(SharedClientState { selection, keys, ..SharedClientState::default() }),
            mix,
            recorder: Rc::clone(&world.recorder),
        }
    }

    pub fn start(&self, count: u64) {
        let running = &self.shared.running;
        for number in 0..usize::try_from(count).unwrap_or(0) {
            let plan = self.rng.borrow_mut().fork();
            let this = self.clone();
            running.set(running.get() + 1);
            self.env.spawn(TaskClass::Foreground, async move {
                this.run_client(number, plan).await;
                this.shared.running.set(this.shared.running.get() - 1);
            });
        }
    }

    pub fn use_keys(&self, keys: Vec<Vec<u8>>) {
        self.shared.keys.replace(keys);
    }

    /// Stops all clients after their current steps.
    pub fn stop(&self) {
        self.shared.is_stopping.set(true);
    }

    pub fn has_ended(&self) -> bool {
        self.shared.running.get() == 0
    }

    /// Performed operations, ordered by key.
    pub fn operations(&self) -> Vec<Operation> {
        let mut done = self.shared.done.borrow().clone();
        done.sort_unstable();
        done
    }

    fn is_selected(&self, step: operations::StepId) -> bool {
        self.shared.selection.as_ref().is_none_or(|selection| selection.0.contains_key(&step))
    }

    fn record_step(&self, operation: Operation) {
        self.shared.done.borrow_mut().push(operation);
    }

    /// Pauses before a step: until its selected start time, or for a random time. Returns the end
    /// of the pause.
    async fn pause(&self, state: &ClientState) -> Nanos {
        let drawn = Duration::from_micros(1 + self.draw_below(self.mix.pause));
        let selection = self.shared.selection.as_ref();
        let start = selection.and_then(|selection| *selection.0.get(&state.step_id())?);
        let now = self.env.now();
        let drawn = self.pace.stretch_pause(now, drawn, Duration::from_micros(self.mix.pause));
        let pause = start.map_or(drawn, |start| start.since(now));
        self.env.sleep(pause).await;
        now.after(pause)
    }

    fn record_operation(&self, state: &ClientState, since: Nanos, text: impl FnOnce() -> String) {
        let lane = Lane::Client(state.number);
        let text = || format!("{} (step {}.{})", text(), state.number + 1, state.step);
        self.recorder.record_span(EventKind::Operation, lane, since, text);
    }

    pub(super) fn draw_below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn draw_index(&self, len: usize) -> usize {
        self.rng.borrow_mut().index(len)
    }

    pub(super) async fn sleep(&self, max_micros: u64) {
        let time = Duration::from_micros(1 + self.draw_below(max_micros));
        self.env.sleep(time).await;
    }

    pub(super) async fn connect_to_any_node(&self) -> Option<Rc<Client>> {
        let network = {
            let directory = self.directory.borrow();
            let up: Vec<_> = directory.iter().flatten().collect();
            Rc::clone(up.get(self.draw_index(up.len()))?)
        };
        connect(&self.env, &network).await
    }

    /// Runs one client until `stop`. Client 0 is the only writer of register keys.
    async fn run_client(&self, number: usize, mut plan: Rng) {
        let mut state = ClientState { number, step: 0, session: Session::default() };
        let mut contexts: BTreeMap<Vec<u8>, Vec<HeldContext>> = BTreeMap::new();
        let mut client: Option<Rc<Client>> = None;
        while !self.shared.is_stopping.get() {
            state.step += 1;
            self.rng.replace(plan.fork());
            let start = self.pause(&state).await;
            let step = self.mix.draw_action(&mut self.rng.borrow_mut());
            let key_count = self.shared.keys.borrow().len();
            let at = self.mix.draw_key(&mut self.rng.borrow_mut(), key_count);
            let key = self.shared.keys.borrow()[at].clone();
            let is_selected = self.is_selected(state.step_id());
            if is_selected {
                self.record_step(Operation { key: at, step: state.step_id(), at: start });
            }
            // Drawn also for skipped steps, so that later steps use the same node.
            if self.draw_below(8) == 0 || client.as_ref().is_none_or(|client| !client.is_open()) {
                client = self.connect_to_any_node().await;
            }
            if !is_selected {
                continue;
            }
            let Some(open) = &client else { continue };
            let style = self.history.borrow().style(&key);
            let is_last_write_wins = self.history.borrow().is_last_write_wins(&key);
            let held = contexts.entry(key.clone()).or_default();
            match (step, style) {
                (Action::List, _) => self.check_listing(open, &key).await,
                (Action::Probe, _) => self.probe_replica(&key).await,
                (Action::Write, KeyStyle::Cart) => {
                    self.add_item(&mut client, &mut state, &key).await;
                }
                (Action::Write, KeyStyle::Register) if number == 0 && !is_last_write_wins => {
                    self.replace_register(&mut client, &mut state, &key).await;
                }
                (Action::Write, _) if style != KeyStyle::Register || is_last_write_wins => {
                    let old = held.clone();
                    held.extend(self.write_key(&mut client, &mut state, &key, old).await);
                }
                _ => {
                    let read = self.read_key(open, &mut state, &key).await;
                    held.extend(read.map(|(seen, _)| seen));
                }
            }
            if held.len() > 4 {
                held.remove(0);
            }
        }
    }

    fn draw_quorum(&self) -> Quorum {
        [Quorum::DEFAULT, Quorum(1), Quorum::MAJORITY, Quorum::ALL, Quorum::AVAILABLE]
            [self.draw_index(5)]
    }

    fn draw_mode(&self) -> Option<QuorumMode> {
        [None, Some(QuorumMode::Sloppy), Some(QuorumMode::Strict)][self.draw_index(3)]
    }

    async fn add_item(&self, client: &mut Option<Rc<Client>>, state: &mut ClientState, key: &[u8]) {
        let Some(open) = client else { return };
        let Some((held, values)) = self.read_key(open, state, key).await else { return };
        let items = values.iter().flat_map(|value| cart::decode_items(value)).collect();
        if self.history.borrow().write_count(key) < MAX_WRITES_PER_KEY {
            let content = Some(|id| cart::encode(id, &items));
            self.send_write(client, state, WriteDraft { key, held: &held, content }).await;
        }
    }

    async fn replace_register(
        &self,
        client: &mut Option<Rc<Client>>,
        state: &mut ClientState,
        key: &[u8],
    ) {
        let Some(open) = client else { return };
        let Some((held, _)) = self.read_key(open, state, key).await else { return };
        if self.history.borrow().write_count(key) < MAX_WRITES_PER_KEY {
            let content = Some(|id| build_value(id, 9));
            let (id, _) =
                self.send_write(client, state, WriteDraft { key, held: &held, content }).await;
            self.history.borrow().record_own_write(&mut state.session, key, id);
        }
    }

    /// Returns the new causal context.
    async fn write_key(
        &self,
        client: &mut Option<Rc<Client>>,
        state: &mut ClientState,
        key: &[u8],
        contexts: Vec<HeldContext>,
    ) -> Option<HeldContext> {
        let style = self.history.borrow().style(key);
        if self.history.borrow().write_count(key) >= MAX_WRITES_PER_KEY {
            return None;
        }
        let context_choice = self.mix.draw_context_choice(&mut self.rng.borrow_mut());
        let held = match context_choice {
            _ if self.history.borrow().is_last_write_wins(key) => HeldContext::default(),
            ContextChoice::Blind => HeldContext::default(),
            ContextChoice::Old if !contexts.is_empty() => {
                contexts[self.draw_index(contexts.len())].clone()
            }
            ContextChoice::Old | ContextChoice::Latest => {
                contexts.last().cloned().unwrap_or_default()
            }
        };
        let deletes =
            style != KeyStyle::Register && self.mix.draw_delete(&mut self.rng.borrow_mut());
        let len = self.mix.draw_value_len(&mut self.rng.borrow_mut());
        let content = (!deletes).then_some(|id| build_value(id, len));
        let (id, context) =
            self.send_write(client, state, WriteDraft { key, held: &held, content }).await;
        self.history.borrow().record_own_write(&mut state.session, key, id);
        let bytes = context.filter(|_| style == KeyStyle::Siblings)?;
        let seen = self.history.borrow().collect_causal_past(id);
        Some(HeldContext { bytes, seen, is_sloppy: held.is_sloppy })
    }

    /// Sends a write or deletion; returns its id and the context of the response.
    async fn send_write(
        &self,
        client: &mut Option<Rc<Client>>,
        state: &ClientState,
        draft: WriteDraft<'_, impl FnOnce(WriteId) -> Vec<u8>>,
    ) -> (WriteId, Option<Vec<u8>>) {
        let WriteDraft { key, held, content } = draft;
        let rules = self.history.borrow().rules(key);
        // Registers get no token: a late retry might be applied as a new write.
        let is_register = rules.style == KeyStyle::Register;
        let is_durable = is_register || self.draw_below(3) > 0;
        let consistency = Consistency {
            durability: Some(if is_durable { Durability::Durable } else { Durability::Buffered }),
            mode: if is_register { Some(QuorumMode::Strict) } else { self.draw_mode() },
            lww: self.history.borrow().is_last_write_requested(key),
            ..Consistency::default()
        };
        let intent = Intent {
            has_token: !is_register && self.mix.draw_token(&mut self.rng.borrow_mut()),
            replaces: self.history.borrow().is_replacing_write(key, &held.bytes, content.is_none()),
            is_strict: self.history.borrow().is_strict_mode(consistency.mode),
            seen: held.seen.clone(),
            has_sloppy_context: held.is_sloppy,
        };
        let has_token = intent.has_token;
        let now = self.env.now();
        let (id, value) = self.history.borrow_mut().begin_write(key, content, intent, now);
        let request = match &value {
            Some(value) => Request::Put(PutBody { key, context: &held.bytes, value }),
            None => Request::Delete(DeleteBody { key, context: &held.bytes }),
        };
        let op = if value.is_some() { Op::Put } else { Op::Delete };
        // 3 of 4 writes have a timeout of 20 ms to 2 s; the rest use the node's.
        let deadline_us = match self.draw_below(4) {
            0 => 0,
            _ => u32::try_from(20_000 + self.draw_below(2_000_000)).unwrap_or(0),
        };
        let w = if is_register { Quorum::MAJORITY } else { self.draw_quorum() };
        let keyspace = rules.keyspace;
        let header =
            RequestHeader { w, consistency, deadline_us, keyspace, ..RequestHeader::new(op, 0) };
        let delivery = Delivery { clients: self, request, header, token: has_token.then_some(id) };
        let (outcome, context) = delivery.run(client).await;
        self.record_operation(state, now, || {
            let verb = if value.is_some() { "write" } else { "delete" };
            let w = describe::format_quorum(w);
            let outcome = describe::format_outcome(&outcome);
            format!("{verb} {id} of {} with W={w}: {outcome}", format_key(key))
        });
        let mut history = self.history.borrow_mut();
        if let Outcome::Acknowledged(ack) = outcome {
            let reply = reply_checks::QuorumReply {
                operation: "write",
                quorum: w,
                mode: consistency.mode,
                nodes: ack.acks,
                is_sloppy: ack.is_sloppy,
            };
            reply_checks::check_quorum(&mut history, key, &reply);
        }
        history.end_write(id, outcome);
        (id, context)
    }
}
