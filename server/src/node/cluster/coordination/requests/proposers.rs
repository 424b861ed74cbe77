//! The requests that are proposers: their inputs, and their steps.

use coronet_lsm::env::Nanos;
use coronet_ring::consensus::{Fate, Proposer, World};
use coronet_ring::coordinate::Effect;
use coronet_ring::{Micros, NodeId};

use super::{Coordinator, Coordinators, Input, MAX_RUNNING_BYTES, RequestInfo};
use crate::node::ControlId;
use crate::node::message::fast_id::{FastId, REQUEST_MASK};

/// What makes a proposer act.
pub enum Cue {
    Input(Input),
    Turn,
    Yield,
    Fate(Fate),
}

impl Coordinator {
    fn as_proposer(&mut self) -> Option<&mut Proposer> {
        if let Coordinator::Consensus(proposer) = self { Some(proposer) } else { None }
    }
}

impl Coordinators {
    pub fn find_proposer(&self, id: u64) -> Option<&Proposer> {
        let Coordinator::Consensus(it) = &self.running.get(&id)?.coordinator else { return None };
        Some(it)
    }

    pub fn find_proposer_mut(&mut self, id: u64) -> Option<&mut Proposer> {
        self.running.get_mut(&id)?.coordinator.as_proposer()
    }

    /// See [`Proposer::take_rider`].
    pub fn offer_ride(&mut self, id: u64, rider: u64, now: Micros) -> bool {
        let both = self.running.get_disjoint_mut([&id, &rider]);
        let [Some(holder), Some(other)] = both.map(|it| it?.coordinator.as_proposer()) else {
            return false;
        };
        holder.take_rider(rider, other, now)
    }

    pub fn step_proposer(&mut self, id: u64, cue: Cue, world: &mut World<'_>) -> Vec<Effect> {
        let mut effects = self.take_effect_buffer();
        let Some(request) = self.running.get_mut(&id) else { return effects };
        let Some(proposer) = request.coordinator.as_proposer() else { return effects };
        let is_tick = matches!(cue, Cue::Input(Input::Tick) | Cue::Yield);
        match cue {
            Cue::Turn => proposer.take_turn(world, &mut effects),
            Cue::Yield => proposer.yield_turn(world, &mut effects),
            Cue::Fate(fate) => proposer.end_ride(fate, world, &mut effects),
            Cue::Input(Input::Tick) => proposer.tick(world, &mut effects),
            Cue::Input(Input::NodeFailed(node)) => {
                proposer.on_response(node, None, world, &mut effects)
            }
            Cue::Input(Input::Response { from, response, .. }) => {
                let bytes = response.count_object_bytes();
                let has_room = bytes == 0 || self.bytes.saturating_add(bytes) <= MAX_RUNNING_BYTES;
                if has_room {
                    request.bytes += bytes;
                    self.bytes += bytes;
                }
                proposer.on_response(from, has_room.then_some(response), world, &mut effects);
            }
        }
        // Most rounds end before their first timer, and an early tick does no harm.
        let timers = request.next_tick.zip(proposer.next_tick());
        let keeps_timer = !is_tick && timers.is_some_and(|(set, needed)| set <= needed);
        if effects.iter().any(|effect| matches!(effect, Effect::Send { .. })) {
            let is_asked = |node: NodeId| {
                effects.iter().any(|it| matches!(it, Effect::Send { to, .. } if *to == node))
            };
            request.steps.retain(|node| proposer.is_awaiting(node) && !is_asked(node));
            request.pending_rpcs.retain(|rpc_id| {
                let node = self.rpcs.get(rpc_id).map(|rpc| rpc.node);
                let is_awaited = node.is_some_and(|it| proposer.is_awaiting(it) && !is_asked(it));
                if !is_awaited {
                    self.rpcs.remove(rpc_id);
                }
                is_awaited
            });
            let (topology, cycle) = proposer.basis();
            request.info.topology = Some(topology);
            request.info.cycle = cycle;
        }
        if !keeps_timer {
            self.update_timer(id);
        }
        effects
    }

    /// Returns the RPC id of the step.
    pub fn add_step(&mut self, id: u64, to: NodeId, now: Nanos) -> Option<(u64, &RequestInfo)> {
        let request = self.running.get_mut(&id)?;
        let step = FastId::Step { request: id, number: request.steps.add(to, now) };
        Some((step.encode(ControlId::of_rpc(id)), &request.info))
    }

    /// Ends a step. Returns the id of its request, unless the response is late or from another node.
    pub fn remove_step(&mut self, rpc_id: u64, from: NodeId) -> Option<u64> {
        let FastId::Step { request, number } = FastId::decode(rpc_id)? else { return None };
        let id = self.last_id.wrapping_sub(self.last_id.wrapping_sub(request) & REQUEST_MASK);
        let is_expected = self.running.get_mut(&id).is_some_and(|it| it.steps.remove(from, number));
        self.counters.late_responses += u64::from(!is_expected);
        is_expected.then_some(id)
    }
}
