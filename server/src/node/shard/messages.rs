//! Routes the messages of other cores to the components.

use std::rc::Rc;

use coronet_ring::PartitionId;

use super::{Shard, ShardInner};
use crate::node::message::SecondaryMessage;
use crate::node::monitor::StoreReport;
use crate::node::replica_sets::PlacementView;
use crate::node::{ControlMessage, CoreMessage, CpuSample, NodeEnv};

impl<E: NodeEnv> Shard<E> {
    /// Requests of other cores wait until the first placement view has arrived.
    pub fn on_core_message(&self, message: CoreMessage) {
        let inner = &*self.inner;
        let ShardInner { context, store, connections, .. } = inner;
        match message {
            CoreMessage::Request { .. }
            | CoreMessage::ReadKeys(_)
            | CoreMessage::Decide(_)
            | CoreMessage::ShardRequest(_)
            | CoreMessage::Batch(_)
                if !context.has_placement() =>
            {
                inner.early_messages.borrow_mut().push(message);
            }
            CoreMessage::Request { reply_to, request } => {
                inner.requests.execute_forwarded(reply_to, &request)
            }
            CoreMessage::PasswordChecked { conn, verdict } => {
                connections.on_verdict(conn, verdict);
            }
            CoreMessage::Reply { to, frame } => connections.on_reply(&to, &frame),
            CoreMessage::Decide(request) => inner.requests.decide_forwarded(*request),
            CoreMessage::ReadKeys(reads) => inner.requests.read_own_keys(reads),
            CoreMessage::Outcome { reply_to, outcome } => {
                inner.requests.on_outcome(&reply_to, outcome)
            }
            CoreMessage::Placement(view) => self.adopt_placement(view),
            CoreMessage::CollectStats { collection } => {
                let stats = Box::new(self.stats());
                let clients = Box::new(inner.live_bytes.collect_client_stats(&stats));
                context.send_to_control(ControlMessage::ClientStats { collection, clients });
                let cpu_micros = context.env().cpu_micros().map(|micros| (context.me(), micros));
                context.send_to_control(ControlMessage::CoreStats {
                    collection,
                    stats,
                    cpu_micros,
                });
            }
            CoreMessage::Admin { job, task } => inner.admin_tasks.start_admin_task(job, task),
            CoreMessage::CollectReport => {
                let stats = self.stats();
                let stored = StoreReport {
                    clients: inner.live_bytes.collect_client_stats(&stats),
                    policies: store.keyspaces().list_policies(),
                    hints: store.hint_counts().list_backlogs(),
                    rebuilding: store.incomplete().list_partitions(),
                };
                connections.send_report(stats, stored);
            }
            CoreMessage::ExplainedSteps { to, steps } => {
                connections.add_explained_steps(&to, steps)
            }
            CoreMessage::Ping => {
                store.hint_counts().refresh_hint_counts(inner.handoff.is_drained());
                if let Some(sample) = CpuSample::take(context.env()) {
                    context.send_to_control(sample.to_message(context.me()));
                }
                inner.report_condition();
            }
            CoreMessage::ShardRequest(request) => inner.replica.admit_replica_request(request),
            CoreMessage::StoreHint(request) => inner.replica.store_own_hint(request),
            CoreMessage::Ingest(page) => store.queue_page(*page),
            CoreMessage::ReplayHints { target } => inner.handoff.replay_hints(target),
            CoreMessage::PartitionHintDelivered(hint) => {
                inner.handoff.on_partition_hint_delivered(hint)
            }
            CoreMessage::Rebuilt(loss) => store.incomplete().remove(loss),
            CoreMessage::CleanUp { stage } => inner.cleanup.start_cleanup(stage),
            CoreMessage::Horizon(horizon) => store.garbage().set_horizon(horizon),
            CoreMessage::CollectGarbage(task) => inner.collector.start_task(task),
            CoreMessage::RenewIncarnation => store.dots().renew_incarnation(),
            CoreMessage::DefineKeyspace(definition) => {
                let startup = Rc::clone(&inner.startup);
                store.keyspaces().define_keyspace(*definition, move || startup.advance_startup());
            }
            CoreMessage::HintResponse { delivery, is_stored } => {
                inner.handoff.on_hint_response(*delivery, is_stored);
            }
            CoreMessage::Time(time) => {
                store.adopt_time(time);
            }
            CoreMessage::DefinitionStored { keyspace, version } => {
                store.keyspaces().record_stored(keyspace, version);
            }
            CoreMessage::MaskSecret(secret) => context.set_mask_secret(secret),
            CoreMessage::RespView(view) => self.set_resp_view(view),
            CoreMessage::Batch(batch) => {
                inner.replica.execute_records(&batch);
                inner.requests.send_fast_replies(&batch.replies);
                batch
                    .rounds
                    .iter()
                    .for_each(|(ticket, news)| inner.requests.on_round_news(ticket, *news));
            }
            // `NodeCore` passes control messages to the control core.
            CoreMessage::Control(_) | CoreMessage::Secondary(_) => {}
        }
    }

    fn adopt_placement(&self, view: PlacementView) {
        let inner = &*self.inner;
        let ShardInner { context, store, .. } = inner;
        if !context.has_placement() {
            store.incomplete().request_rebuild(context);
        }
        if view.is_unfilled && context.topology().is_none() {
            store.incomplete().withhold(context.own_partitions().map(PartitionId));
        }
        context.flush_batches();
        for core in context.config().control_layout().secondary_addresses() {
            context
                .env()
                .send(core, CoreMessage::Secondary(SecondaryMessage::Placement(view.clone())));
        }
        if view.topology.as_ref().is_some_and(|known| known.regions().partners.is_empty()) {
            store.stop_journal();
        }
        context.update_placement(view);
        inner.startup.advance_startup();
        let early = inner.early_messages.take();
        early.into_iter().for_each(|message| self.on_core_message(message));
    }
}
