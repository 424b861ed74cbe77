//! A secondary control core: coordinates requests using the views that the primary one publishes.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;

use coronet_ring::rpc::{Call, ReplicaError, Reply};
use coronet_ring::{Epoch, PartitionMap};

use super::config::ClusterConfig;
use super::coordination::{
    BACKGROUND_RPC_TIMEOUT, Coordination, CoordinationEvent, OutgoingRequest, RpcPurpose,
    SessionRpc,
};
use super::handle::CoordinationHandle;
use crate::node::message::control_layout::ControlLayout;
use crate::node::message::{PageCall, SecondaryMessage, SecondaryStatus};
use crate::node::{ControlId, ControlMessage, CoreCondition, CoreMessage, CpuSample, NodeEnv};

/// A handle; clones share its state.
#[derive(Clone)]
pub struct SecondaryControl<E: NodeEnv> {
    state: Rc<RefCell<State<E>>>,
}

struct State<E: NodeEnv> {
    control: ControlId,
    layout: ControlLayout,
    coordination: Coordination<E>,
    /// The last status that was sent to the primary control core.
    reported: SecondaryStatus,
    /// By session.
    pending_pages: BTreeMap<u64, PageCall>,
}

impl<E: NodeEnv> SecondaryControl<E> {
    /// `partition_map`: which data core owns which partition.
    pub fn new(
        env: E,
        control: ControlId,
        config: &ClusterConfig,
        partition_map: PartitionMap,
    ) -> Self {
        // The first link plan replaces this handshake before there is a connection.
        let handshake = config.introduce_node(&env.release(), Epoch(0));
        let state = State {
            control,
            layout: config.to_control_layout(partition_map),
            coordination: Coordination::new(env, control, config, partition_map, handshake),
            reported: SecondaryStatus::default(),
            pending_pages: BTreeMap::new(),
        };
        SecondaryControl { state: Rc::new(RefCell::new(state)) }
    }

    pub(in crate::node) fn on_message(&self, message: SecondaryMessage) {
        self.state.borrow_mut().on_message(message);
        self.finish_update();
    }

    /// Called about every 50 ms.
    pub(in crate::node) fn tick(&self) {
        let now = self.borrow_coordination().env().now();
        // The tick takes the refused hints for a retry, so the status is sent first.
        self.state.borrow_mut().report_status();
        self.borrow_coordination().tick(now);
        self.finish_update();
    }

    pub(super) fn borrow_coordination(&self) -> RefMut<'_, Coordination<E>> {
        RefMut::map(self.state.borrow_mut(), |state| &mut state.coordination)
    }

    /// Handles what follows from an input: link events, output and timers.
    pub(super) fn finish_update(&self) {
        let mut state = self.state.borrow_mut();
        while let Some(event) = state.coordination.next_event() {
            state.on_event(event);
        }
        state.coordination.start_inbound_requests();
        if state.coordination.is_overloaded() && !state.reported.is_overloaded {
            state.report_status();
        }
        if state.coordination.finish_update() {
            drop(state);
            CoordinationHandle::Secondary(self.clone()).start_timer_task();
        }
    }
}

impl<E: NodeEnv> State<E> {
    fn on_message(&mut self, message: SecondaryMessage) {
        let core = self.layout.address_of(self.control);
        let coordination = &mut self.coordination;
        match message {
            SecondaryMessage::Placement(view) => {
                if view.sequence > coordination.replica_sets().view().sequence {
                    coordination.set_placement(view);
                }
            }
            SecondaryMessage::Links(plan) => coordination.set_link_plan(*plan),
            SecondaryMessage::FetchPage(page) => self.fetch_page(page.0, page.1),
            SecondaryMessage::Cycle(cycle) => coordination.set_cycle(cycle),
            SecondaryMessage::CollectStats { collection } => {
                // On the executor of a data core, this CPU time is counted for that core.
                let micros =
                    coordination.env().cpu_micros().filter(|_| coordination.env().core() == core);
                let cpu_micros = micros.map(|micros| (core, micros));
                self.report_status();
                let stats = Box::default();
                self.send_to_primary(ControlMessage::CoreStats { collection, stats, cpu_micros });
            }
            SecondaryMessage::Ping => {
                let condition = CoreCondition::Serving;
                if let Some(sample) = CpuSample::take(coordination.env()) {
                    self.send_to_primary(sample.to_message(core));
                }
                self.send_to_primary(ControlMessage::Pong { core, condition });
            }
        }
    }

    fn on_event(&mut self, event: CoordinationEvent) {
        const LOST: Reply = Reply::Refused(ReplicaError::Busy);
        match event {
            CoordinationEvent::LinksChanged => self.report_status(),
            CoordinationEvent::Response {
                purpose: RpcPurpose::AntiEntropy(rpc), response, ..
            } => {
                self.return_page(rpc.session, response);
            }
            CoordinationEvent::ResponseLost(RpcPurpose::AntiEntropy(rpc)) => {
                self.return_page(rpc.session, LOST);
            }
            CoordinationEvent::RpcsFailed(node) => {
                while let Some(call) = self.pending_pages.values().find(|it| it.source == node) {
                    self.return_page(call.session, LOST);
                }
            }
            _ => {}
        }
    }

    fn fetch_page(&mut self, call: PageCall, request: Call) {
        let PageCall { session, source, keyspace, partition, cycle } = call;
        let deadline = Some(self.coordination.env().now().after(BACKGROUND_RPC_TIMEOUT));
        let request =
            OutgoingRequest { keyspace, partition, key: Vec::new(), deadline, cycle, request };
        let purpose = RpcPurpose::AntiEntropy(SessionRpc { session, key: Vec::new(), cycle });
        self.pending_pages.insert(session, call);
        if let Err(error) = self.coordination.send_request(source, request, purpose) {
            self.return_page(session, Reply::Refused(error));
        }
    }

    fn return_page(&mut self, session: u64, response: Reply) {
        let Some(call) = self.pending_pages.remove(&session) else { return };
        self.send_to_primary(ControlMessage::PageFetched(Box::new((call, response))));
    }

    /// Sends the status if it has changed.
    fn report_status(&mut self) {
        let coordination = &self.coordination;
        let planned = coordination.lanes().plan().peers.keys().copied();
        let status = SecondaryStatus {
            connected: planned
                .filter(|node| coordination.lanes().is_connected(*node))
                .map(|node| (node, coordination.latency_class(node)))
                .collect(),
            is_overloaded: coordination.is_overloaded(),
            has_refused_hints: coordination.has_refused_hints(),
            counters: coordination.counters(),
        };
        if status != self.reported {
            self.reported = status.clone();
            let status = Box::new(status);
            self.send_to_primary(ControlMessage::SecondaryStatus { from: self.control, status });
        }
    }

    fn send_to_primary(&self, message: ControlMessage) {
        let primary = self.layout.address_of(ControlId::PRIMARY);
        self.coordination.env().send(primary, CoreMessage::Control(message));
    }
}
