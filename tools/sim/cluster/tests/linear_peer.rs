//! Compares the linearizability checker with that of the model checker `stateright` on small random
//! histories. The latter has no memoization and tracks precedence per client instead of timestamps.

use coronet_sim::Rng;
use coronet_sim_cluster::checkers::linear::{Verdict, check_register};
use coronet_sim_cluster::checkers::{Kind, Op};
use stateright::semantics::register::{Register, RegisterOp, RegisterRet};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester};

const HISTORIES: u64 = 10_000;
const MAX_STATES: usize = 1_000_000;

/// A history that is recorded for both checkers.
struct History {
    ops: Vec<Op>,
    peer: LinearizabilityTester<usize, Register<u64>>,
    /// The pending operation of each client.
    pending: Vec<Option<usize>>,
    /// Value of a register that writes change at a random point of their span.
    value: u64,
}

impl History {
    fn new(clients: usize) -> Self {
        let peer = LinearizabilityTester::new(Register(0));
        History { ops: Vec::new(), peer, pending: vec![None; clients], value: 0 }
    }

    fn begin_operation(&mut self, client: usize, now: u64, rng: &mut Rng) {
        let (kind, operation) = if rng.below(2) == 0 {
            // Only three values, so that more than one write may explain a read.
            let value = rng.range(1, 3);
            if rng.below(2) == 0 {
                self.value = value;
            }
            (Kind::Write(value), RegisterOp::Write(value))
        } else {
            (Kind::Read(self.value), RegisterOp::Read)
        };
        self.peer.on_invoke(client, operation).unwrap();
        self.pending[client] = Some(self.ops.len());
        self.ops.push(Op { call: now, ret: None, kind });
    }

    fn end_operation(&mut self, client: usize, now: u64, rng: &mut Rng) {
        let Some(at) = self.pending[client].take() else { return };
        let op = &mut self.ops[at];
        op.ret = Some(now);
        let operation = match &mut op.kind {
            Kind::Write(value) => {
                if rng.below(3) == 0 {
                    self.value = *value;
                }
                RegisterRet::WriteOk
            }
            Kind::Read(found) => {
                match rng.below(8) {
                    0..2 => *found = rng.below(4),
                    2..5 => *found = self.value,
                    _ => {}
                }
                RegisterRet::ReadOk(*found)
            }
        };
        self.peer.on_return(client, operation).unwrap();
    }
}

/// Two to four clients and up to eight operations. Each tick starts or ends one; operations in
/// progress at the end stay without a response.
fn draw_history(rng: &mut Rng) -> History {
    let clients = 2 + rng.index(3);
    let max_ops = 1 + rng.index(8);
    let mut history = History::new(clients);
    for now in 0..rng.range(2, 20) {
        let client = rng.index(clients);
        if history.pending[client].is_some() {
            history.end_operation(client, now, rng);
        } else if history.ops.len() < max_ops {
            history.begin_operation(client, now, rng);
        }
    }
    history
}

#[test]
fn verdicts_on_random_histories_match_stateright() {
    let mut rng = Rng::new(5);
    let mut accepted = 0;
    let mut rejected = 0;
    let mut incomplete = 0;
    for number in 0..HISTORIES {
        let history = draw_history(&mut rng);
        let ours = check_register(&history.ops, MAX_STATES);
        assert_ne!(ours, Verdict::Undecided, "history {number}: {:?}", history.ops);
        let ours = ours == Verdict::Linearizable;
        assert_eq!(ours, history.peer.is_consistent(), "history {number}: {:?}", history.ops);
        if ours {
            accepted += 1
        } else {
            rejected += 1
        }
        incomplete += u64::from(history.pending.iter().any(Option::is_some));
    }
    println!("{accepted} linearizable, {rejected} not, {incomplete} with pending operations");
    let min_count = HISTORIES / 10;
    assert!(accepted > min_count, "{accepted} linearizable, {rejected} not");
    assert!(rejected > min_count, "{accepted} linearizable, {rejected} not");
    assert!(incomplete > min_count, "{incomplete} with pending operations");
}
