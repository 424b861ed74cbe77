//! Describes inputs and effects of a coordinator whose client has requested an explanation.

use std::time::Duration;

use coronet_net::report::Step;
use coronet_ring::NodeId;
use coronet_ring::coordinate::Effect;

use super::requests::{Input, RequestInfo};
use crate::node::message::Waiter;
use crate::node::monitor::explain::{
    describe_object, describe_request, describe_response, new_step, prefix_key_index,
};
use crate::node::{CoreMessage, NodeEnv, Operation, ReplyAddress};

/// One input of a coordinator and its effects.
pub(super) struct ExplainedTurn {
    to: ReplyAddress,
    elapsed: Duration,
    is_tick: bool,
    steps: Vec<Step>,
}

impl ExplainedTurn {
    /// `None` unless the request is explained and has no reply yet.
    #[inline]
    pub(super) fn new(env: &impl NodeEnv, info: &RequestInfo) -> Option<Self> {
        let to = info.reply_to.as_ref()?.address();
        to.route.is_explained.then(|| ExplainedTurn {
            to: *to,
            elapsed: env.now().since(to.arrived),
            is_tick: false,
            steps: Vec::new(),
        })
    }

    /// Adds what the data core of this node has done already.
    pub(super) fn with_start(mut self, me: NodeId, operation: &Operation) -> Self {
        match operation {
            Operation::Get { own_copy: Some(copy), .. } => {
                self.add_step("local", me, describe_object(copy.as_deref()))
            }
            Operation::PutApplied { applied, .. } => self.add_step(
                "local",
                me,
                format!("applied: {}", describe_object(Some(&applied.object))),
            ),
            _ => {}
        }
        self
    }

    pub(super) fn with_input(mut self, input: &Input) -> Self {
        match input {
            Input::Response { from, response, .. } => {
                self.add_step("response", *from, describe_response(response))
            }
            Input::NodeFailed(node) => {
                self.add_step("failure", *node, "will not respond".to_owned())
            }
            Input::Tick => self.is_tick = true,
        }
        self
    }

    /// Call before the effects are carried out, so that the steps arrive ahead of the outcome.
    pub(super) fn send_steps(mut self, env: &impl NodeEnv, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Send { to, request } if request.is_read() && self.is_tick => {
                    self.add_step("hedge", *to, "read, because another replica is slow".to_owned());
                }
                Effect::Send { to, request } => {
                    self.add_step("request", *to, describe_request(request))
                }
                Effect::Repair { to, object } => {
                    self.add_step("repair", *to, describe_object(Some(object)))
                }
                Effect::Hint { target, .. } => {
                    self.add_step("hint", *target, "stored until the replica is back".to_owned())
                }
                Effect::Reply(_) | Effect::Done => {}
            }
        }
        env.send(self.to.core, CoreMessage::ExplainedSteps { to: self.to, steps: self.steps });
    }

    fn add_step(&mut self, event: &str, node: NodeId, detail: String) {
        let detail = match self.to.waiter {
            Waiter::Key { index, .. } => prefix_key_index(index, &detail),
            Waiter::Client | Waiter::Task(_) => detail,
        };
        self.steps.push(new_step(self.elapsed, event, node, detail));
    }
}
