//! Passes plans and inputs to the runner, and the result of each session to its planner.

use coronet_probe::{Bug, seeded};
use coronet_ring::anti_entropy::session::{Pull, Session, SessionScope};
use coronet_ring::rpc::Reply;
use coronet_ring::{Micros, NodeId};

use super::copies::{Copies, CopyBatch};
use super::rebuild::find_witnesses;
use super::runner::SessionTurn;
use super::session::{PlannedSession, SessionPurpose};
use super::{Repair, RepairContext};
use crate::node::cluster::coordination::{Coordination, SessionRpc};
use crate::node::{IngestionResult, NodeEnv};

impl<E: NodeEnv> Repair<E> {
    /// Fetches everything that the source of each batch has of some leaves of a partition.
    pub(super) fn copy_partitions(
        &mut self,
        batches: Vec<CopyBatch>,
        context: &mut RepairContext<'_, E>,
    ) {
        let members = context.membership.members();
        for batch in batches {
            let mut planned = self.plan_pull(members.me(), batch, SessionPurpose::Pull(batch));
            if matches!(batch.pull, Pull::Rebuild | Pull::TakeOver) && !batch.is_local() {
                let stable_point = self.collection.newest_horizon().stable_point;
                planned.session.set_witnesses(find_witnesses(members, batch, stable_point));
            }
            if !batch.is_local() && !matches!(batch.pull, Pull::Garbage(_)) {
                planned.session.fetch_collected_dots();
            }
            let gains_votes = matches!(batch.pull, Pull::Transfer | Pull::Rebuild | Pull::TakeOver);
            if gains_votes && !batch.is_fallback && !seeded(Bug::RegistersNotMoved) {
                planned.session.fetch_registers();
            }
            if batch.is_fallback {
                planned.session.limit_to_fallback_copies();
            } else {
                planned.session.rewind_old_copy();
            }
            if self.find_copies(batch.pull).has_copied_before(batch) {
                planned.session.skip_equal_leaves();
            }
            self.run_session(planned, context.coordination);
        }
    }

    pub(super) fn start_pull(
        &mut self,
        to: NodeId,
        batch: CopyBatch,
        purpose: SessionPurpose,
        coordination: &mut Coordination<E>,
    ) {
        let mut planned = self.plan_pull(to, batch, purpose);
        planned.session.skip_equal_leaves();
        self.run_session(planned, coordination);
    }

    fn plan_pull(
        &mut self,
        to: NodeId,
        batch: CopyBatch,
        purpose: SessionPurpose,
    ) -> PlannedSession {
        let scope = SessionScope { me: to, peer: batch.source, leaves: batch.leaves };
        let horizon = self.collection.newest_horizon();
        let trust = self.find_copies(batch.pull).choose_trust(batch, horizon.stable_point);
        let mut effects = Vec::new();
        PlannedSession {
            session: Session::start_pull_with(scope, batch.pull, trust, &mut effects),
            keyspace: batch.keyspace,
            partition: batch.partition,
            purpose,
            effects,
        }
    }

    pub(super) fn run_session(
        &mut self,
        mut planned: PlannedSession,
        coordination: &mut Coordination<E>,
    ) {
        planned.session.plan_alignment();
        let (id, start) = self.runner.add_session(planned);
        self.run_turn(start, coordination);
        let tick = self.runner.tick_session(id);
        self.run_turn(tick, coordination);
    }

    pub(super) fn tick_sessions(&mut self, now: Micros, coordination: &mut Coordination<E>) {
        for id in self.runner.find_due_sessions(now) {
            let turn = self.runner.tick_session(id);
            self.run_turn(turn, coordination);
        }
    }

    pub fn on_ingested(&mut self, result: IngestionResult, coordination: &mut Coordination<E>) {
        let turn = self.runner.on_ingested(result);
        self.run_turn(turn, coordination);
    }

    pub fn on_session_response(
        &mut self,
        rpc: &SessionRpc,
        from: NodeId,
        response: Reply,
        coordination: &mut Coordination<E>,
    ) {
        if self.runner.is_bulk_pull(rpc.session) && from != coordination.me() {
            self.transfer.record_fetched(&response);
        }
        let turn = self.runner.on_session_response(rpc, from, response);
        self.run_turn(turn, coordination);
    }

    pub fn on_session_response_lost(
        &mut self,
        rpc: &SessionRpc,
        coordination: &mut Coordination<E>,
    ) {
        let turn = self.runner.on_session_response_lost(rpc.session, &rpc.key);
        self.run_turn(turn, coordination);
    }

    pub fn abort_sessions_with(&mut self, node: NodeId, coordination: &mut Coordination<E>) {
        for id in self.runner.find_sessions_with(node) {
            let turn = self.runner.abort_session(id);
            self.run_turn(turn, coordination);
        }
    }

    fn run_turn(&mut self, turn: SessionTurn, coordination: &mut Coordination<E>) {
        let cycle = self.collection.cycle();
        let Some(result) = self.runner.run_turn(turn, cycle, coordination) else { return };
        let now = self.env.now();
        match result.purpose {
            SessionPurpose::Round(number) => self.rounds.finish_session(number, result.is_equal),
            SessionPurpose::Pull(batch) => {
                let copies = self.find_copies(batch.pull);
                if result.has_incomplete_source {
                    copies.defer_batch(batch, now);
                } else if result.is_undecided && batch.is_local() {
                    copies.require_other_source(batch);
                } else {
                    copies.finish_batch(batch, result.is_equal, now);
                }
            }
            SessionPurpose::Directed(hint, batch) => {
                self.directed.finish_session(hint, batch, result.is_equal, now);
            }
        }
    }

    fn find_copies(&mut self, pull: Pull) -> &mut Copies {
        match pull {
            Pull::Garbage(_) | Pull::Return { .. } => self.collection.copies_mut(),
            Pull::Transfer => self.transfer.copies_mut(),
            Pull::Rebuild | Pull::TakeOver => self.rebuild.copies_mut(),
        }
    }
}
