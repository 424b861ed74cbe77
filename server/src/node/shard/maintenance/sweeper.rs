//! Has the proposals of failed rounds finished or buried, before that needs all replicas. Such a round
//! also ends the doubts of its key.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_ring::Subpartition;
use coronet_ring::rpc::ReplicaError;
use coronet_ring::rpc::operation::{Operation, Purpose};

use crate::node::message::ConsensusRequest;
use crate::node::shard::context::{Context, DEFAULT_REQUEST_TIMEOUT};
use crate::node::shard::store::{OpenKeyspace, OverdueDoubt, RegisterId, Store};
use crate::node::{NodeEnv, to_micros};

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Far above the time of a healthy round.
const MAX_PROPOSAL_AGE: Duration = Duration::from_secs(3);
const FORMER_DOUBT_TIME: Duration = Duration::from_secs(60);

pub(in crate::node::shard) struct Sweeper<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    is_running: Cell<bool>,
    /// The number of deleted keyspaces at the last scan of all registers.
    scanned_at: Cell<Option<u64>>,
}

impl<E: NodeEnv> Sweeper<E> {
    pub fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        Sweeper {
            context: Rc::clone(context),
            store: Rc::clone(store),
            is_running: Cell::new(false),
            scanned_at: Cell::new(None),
        }
    }

    pub fn tick(self: &Rc<Self>) {
        let is_ready = self.store.registers().has_tree()
            && self.context.topology().is_some()
            && !self.context.is_draining()
            && !self.store.keyspaces().is_applying();
        if !is_ready {
            return;
        }
        self.store
            .doubts()
            .take_overdue(self.context.env().now())
            .into_iter()
            .for_each(|it| self.resolve(it));
        if self.is_running.replace(true) {
            return;
        }
        let sweeper = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            sweeper.sweep_all().await;
            sweeper.context.env().sleep(SWEEP_INTERVAL).await;
            sweeper.is_running.set(false);
        });
    }

    /// The next sweep repeats what fails.
    async fn sweep_all(&self) {
        let registers = self.store.registers();
        let keyspaces = self.store.keyspaces();
        let removals = Some(keyspaces.count_removals());
        if self.scanned_at.get() != removals && registers.scan_all(keyspaces).await.is_ok() {
            self.scanned_at.set(removals);
        }
        for id in registers.take_overdue(MAX_PROPOSAL_AGE) {
            let _ = self.sweep(id).await;
        }
    }

    async fn sweep(&self, id: RegisterId) -> Result<(), ReplicaError> {
        let registers = self.store.registers();
        let register = registers.read_for_update(id).await?;
        let Some((_, cycle)) = register.find_proposal() else {
            registers.mark_closed(id);
            return Ok(());
        };
        let keyspace = self.store.keyspaces().get(id.keyspace);
        let keyspace = keyspace.ok_or(ReplicaError::UnknownKeyspace)?;
        let leaf = Subpartition::of_key(id.partition, &register.key);
        // No round reaches a former replica, and none would use this proposal any more.
        if !self.context.is_write_target(leaf, keyspace.replication())
            && self.store.check_cycle(cycle).is_err()
        {
            return registers.delete(id);
        }
        self.start_round(&keyspace, leaf, register.key);
        Ok(())
    }

    /// A former replica retains its notes until the transfers have certainly fetched them.
    fn resolve(&self, OverdueDoubt { id, key, age }: OverdueDoubt) {
        let (keyspaces, leaf) = (self.store.keyspaces(), Subpartition::of_key(id.partition, &key));
        let keyspace = keyspaces.get(id.keyspace).filter(|_| !id.is_dropped(keyspaces));
        match keyspace.filter(|it| self.context.is_write_target(leaf, it.replication())) {
            Some(keyspace) => self.start_round(&keyspace, leaf, key),
            None if id.is_dropped(keyspaces) || age >= FORMER_DOUBT_TIME => {
                self.store.registers().forget_doubt(id, &key)
            }
            None => {}
        }
    }

    fn start_round(&self, keyspace: &OpenKeyspace<E>, leaf: Subpartition, key: Vec<u8>) {
        let operation =
            Operation { n: keyspace.n, purpose: Purpose::Sweep, ..Operation::default() };
        self.context.send_consensus_request(ConsensusRequest {
            client: None,
            keyspace: keyspace.id,
            leaf,
            key,
            deadline: to_micros(self.context.env().now().after(DEFAULT_REQUEST_TIMEOUT)),
            operation,
            forwarded_as: None,
            has_lost_attempt: false,
            highest_ballot: self.store.registers().highest_ballot(),
        });
    }
}
