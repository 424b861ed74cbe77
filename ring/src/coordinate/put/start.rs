//! The start of the coordinator of a write.

use super::PutCoordinator;
use super::rounds::Round;
use super::slots::{SlotState, WriteSlots};
use crate::Micros;
use crate::coordinate::{Effect, Phase};
use crate::ids::NodeId;
use crate::quorum::ReplicaSet;
use crate::rpc::{ClientWrite, Preface, PutOptions, PutRequest, Reply};

/// The result of a write that the issuing replica applied before its coordinator started.
#[derive(Debug)]
pub struct IssuerResponse {
    pub from: NodeId,
    pub body: Reply,
}

impl PutCoordinator {
    /// Whether enough nodes are reachable. Otherwise [`start`](Self::start) fails and nothing may
    /// be applied.
    #[inline]
    pub fn can_succeed(options: &PutOptions, replicas: &ReplicaSet) -> bool {
        let Some(required) = options.quorum.count_required(replicas.replicas.len()) else {
            return false;
        };
        let mut moving = replicas.moving.iter();
        if options.min_racks <= 1
            && replicas.replicas.iter().all(|peer| peer.alive)
            && moving.all(|moving| moving.peer.alive)
        {
            return true;
        }
        Self::can_succeed_with_fallbacks(options, replicas, required)
    }

    #[inline(never)]
    fn can_succeed_with_fallbacks(
        options: &PutOptions,
        replicas: &ReplicaSet,
        required: usize,
    ) -> bool {
        let put = PutCoordinator::new(options.clone(), None, replicas, 0);
        PutCoordinator { required, ..put }.has_enough_nodes()
    }

    pub fn start(
        request: PutRequest,
        replicas: &ReplicaSet,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) -> PutCoordinator {
        Self::start_with_probe(request, replicas, |_| true, now, effects)
    }

    /// A mutation goes only to a node that `is_responsive`, or that has responded to a probe.
    pub fn start_with_probe(
        request: PutRequest,
        replicas: &ReplicaSet,
        is_responsive: impl Fn(NodeId) -> bool,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) -> PutCoordinator {
        let PutRequest { write, repetition, options } = request;
        let mut put = PutCoordinator::new(options, Some(write), replicas, now);
        put.preface.repetition = repetition;
        let n = replicas.replicas.len();
        let Some(required) = put.options.quorum.count_required(n) else {
            put.fail_request(put.options.quorum.to_out_of_range_error(n), effects);
            put.finish_request(effects);
            return put;
        };
        put.required = required;
        if !put.has_enough_nodes() {
            put.fail_unavailable(effects);
            put.finish_request(effects);
            return put;
        }
        put.start_first_round(is_responsive, now, effects);
        put
    }

    /// The write is already applied, so any failure leaves it in doubt.
    pub fn start_applied(
        options: PutOptions,
        applied: IssuerResponse,
        replicas: &ReplicaSet,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) -> PutCoordinator {
        let mut put = PutCoordinator::new(options, None, replicas, now);
        // The issuer has checked the quorum.
        let n = replicas.replicas.len();
        put.required = put.options.quorum.count_required(n).unwrap_or(n);
        put.maybe_applied = true;
        match put.slots.find(applied.from) {
            Some(at) => {
                put.issuer = at;
                put.slots[at].record_request();
                put.on_response(applied.from, applied.body, now, effects);
            }
            // The placement table changed after the issuer applied the write.
            None => {
                let error = put.build_in_doubt_error();
                put.fail_request(error, effects);
                put.finish_request(effects);
            }
        }
        put
    }

    /// Assigns a node to each copy. Nothing is sent yet.
    fn new(
        options: PutOptions,
        write: Option<ClientWrite>,
        replicas: &ReplicaSet,
        now: Micros,
    ) -> PutCoordinator {
        let n_moving = replicas.moving.len();
        PutCoordinator {
            write,
            preface: Preface::default(),
            required: 0,
            required_moving: options.quorum.count_required(n_moving).unwrap_or(n_moving),
            slots: WriteSlots::new(replicas, options.mode),
            issuer: 0,
            apply_deadline: now,
            applied: None,
            round: Round::FirstStep,
            copies: Vec::new(),
            first_object: None,
            busy_retry_at: 0,
            busy_retries: 0,
            was_busy: false,
            was_full: false,
            maybe_applied: false,
            open_applies: 0,
            awaits_all_until: None,
            phase: Phase::AwaitingQuorum,
            options,
        }
    }

    /// Whether the nodes that have not failed can still form the quorum.
    pub(super) fn has_enough_nodes(&self) -> bool {
        let usable = self.slots.count_serving(SlotState::is_usable);
        usize::from(usable.acknowledgments) >= self.required
            && usable.racks >= self.options.min_racks
            && self.is_moving_quorum(SlotState::is_usable)
    }
}
