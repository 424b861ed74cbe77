//! Messages from and to the other cores of the node.

use super::{Shard, ShardInner, garbage, ingestion, leftovers, startup};
use crate::node::control_layout::ControlId;
use crate::node::message::SecondaryMessage;
use crate::node::replica_sets::PlacementView;
use crate::node::{ControlMessage, CoreMessage, CpuSample, NodeEnv};

impl<E: NodeEnv> Shard<E> {
    /// Requests of other cores wait until the first placement view has arrived.
    pub fn on_core_message(&self, message: CoreMessage) {
        let inner = &self.inner;
        match message {
            CoreMessage::Request { .. }
            | CoreMessage::ReadKeys(_)
            | CoreMessage::ShardRequest(_)
                if !inner.has_placement() =>
            {
                inner.early_messages.borrow_mut().push(message);
            }
            CoreMessage::Request { reply_to, frame } => inner.execute_forwarded(reply_to, &frame),
            CoreMessage::PasswordChecked { conn, verdict } => {
                if let Some(access) = inner.access.get() {
                    access.on_verdict(&inner.connections, conn, verdict);
                }
            }
            CoreMessage::Reply { to, frame } => inner.on_reply(&to, &frame),
            CoreMessage::ReadKeys(reads) => inner.read_own_keys(reads),
            CoreMessage::Outcome { reply_to, outcome } => inner.on_outcome(reply_to, outcome),
            CoreMessage::Placement(view) => self.adopt_placement(view),
            CoreMessage::CollectStats { collection } => {
                let stats = Box::new(self.stats());
                let cpu_micros = inner.env.cpu_micros().map(|micros| (inner.me, micros));
                inner.send_to_control(ControlMessage::CoreStats { collection, stats, cpu_micros });
            }
            CoreMessage::Admin { job, task } => inner.start_admin_task(job, task),
            CoreMessage::CollectReport => inner.send_report(self.stats()),
            CoreMessage::ExplainedSteps { to, steps } => inner.add_explained_steps(&to, steps),
            CoreMessage::Ping => {
                inner.refresh_hint_counts();
                let condition = inner.assess_condition();
                if let Some(sample) = CpuSample::take(&inner.env) {
                    inner.send_to_control(sample.to_message(inner.me));
                }
                inner.send_to_control(ControlMessage::Pong { core: inner.me, condition });
            }
            CoreMessage::ShardRequest(request) => inner.admit_replica_request(request),
            CoreMessage::StoreHint(request) => inner.store_own_hint(request),
            CoreMessage::Ingest(page) => ingestion::queue_page(inner, *page),
            CoreMessage::ReplayHints { target } => inner.replay_hints(target),
            CoreMessage::PartitionHintDelivered(hint) => inner.on_partition_hint_delivered(hint),
            CoreMessage::Rebuilt(loss) => inner.incomplete.remove(loss),
            CoreMessage::CleanUp { stage } => leftovers::start_cleanup(inner, stage),
            CoreMessage::Horizon(horizon) => inner.garbage.set_horizon(horizon),
            CoreMessage::CollectGarbage(task) => garbage::start_task(inner, task),
            CoreMessage::RenewIncarnation => inner.renew_incarnation(),
            CoreMessage::DefineKeyspace(definition) => inner.define_keyspace(*definition),
            CoreMessage::HintResponse { delivery, is_stored } => {
                inner.on_hint_response(*delivery, is_stored);
            }
            CoreMessage::Secondary(SecondaryMessage::Time(time)) => {
                inner.clock.borrow_mut().adopt_time(&inner.engine, time, inner.env.now());
            }
            // `NodeCore` passes control messages to the control core.
            CoreMessage::Control(_) | CoreMessage::Secondary(_) => {}
        }
    }

    fn adopt_placement(&self, view: PlacementView) {
        let inner = &self.inner;
        if !inner.has_placement() {
            inner.request_rebuild();
        }
        for core in inner.config.control_layout().secondary_addresses() {
            inner.env.send(core, CoreMessage::Secondary(SecondaryMessage::Placement(view.clone())));
        }
        if view.topology.as_ref().is_some_and(|known| known.regions().partners.is_empty()) {
            inner.journal.stop_recording();
        }
        inner.replica_sets.borrow_mut().update(view);
        startup::advance_startup(&self.inner);
        let early = inner.early_messages.take();
        early.into_iter().for_each(|message| self.on_core_message(message));
    }
}

impl<E: NodeEnv> ShardInner<E> {
    pub(super) fn send_to_control(&self, message: ControlMessage) {
        let layout = self.config.control_layout();
        let control = match &message {
            ControlMessage::Coordinate(request) => {
                layout.choose_control_core(request.leaf.partition, self.me)
            }
            ControlMessage::Response { rpc_id, .. } | ControlMessage::ResponseLost { rpc_id } => {
                ControlId::of_rpc(*rpc_id)
            }
            _ => ControlId::PRIMARY,
        };
        self.env.send(layout.address_of(control), CoreMessage::Control(message));
    }
}
