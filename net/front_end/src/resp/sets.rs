//! SINTER, SUNION and SDIFF: one read per key, combined in the order of the replies.

use std::collections::BTreeSet;

use coronet_wire::codec::GetReply;
use coronet_wire::{ReplyFrame, Status, TypedValue};

use super::data_types::WRONG_TYPE_ERROR;
use super::errors::{describe_invalid_reply, format_error};
use super::reply::Encoder;
use super::requests::Requests;
use super::task::{MAX_COLLECTED_BYTES, find_newest_sibling};

/// The memory of a member besides its bytes.
const MEMBER_OVERHEAD_BYTES: usize = 64;

type Members = BTreeSet<Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOperation {
    Intersection,
    Union,
    Difference,
}

#[derive(Debug)]
pub(super) struct CombineTask {
    operation: SetOperation,
    /// Requests without a reply.
    missing: usize,
    /// `None` until a set has arrived from which the result can only shrink.
    result: Option<Members>,
    /// The union of the sets that have arrived without a `result`.
    union: Members,
    collected_bytes: usize,
    error: Option<String>,
}

impl CombineTask {
    /// The empty key has no request.
    pub(super) fn start(operation: SetOperation, keys: &[&[u8]]) -> Self {
        let mut task = Self::new(operation, keys.len());
        for (part, _) in keys.iter().enumerate().filter(|(_, key)| key.is_empty()) {
            task.missing -= 1;
            task.error = task.add_set(part, Members::new()).err();
        }
        task
    }

    fn new(operation: SetOperation, keys: usize) -> Self {
        CombineTask {
            operation,
            missing: keys,
            result: None,
            union: Members::new(),
            collected_bytes: 0,
            error: None,
        }
    }

    pub(super) fn collected_bytes(&self) -> usize {
        self.collected_bytes
    }

    /// Handles the reply for the key at position `part`; true once all replies have arrived.
    pub(super) fn on_reply(
        &mut self,
        part: usize,
        reply: &ReplyFrame<'_>,
        requests: &mut Requests<'_>,
    ) -> bool {
        self.missing -= 1;
        if self.error.is_none()
            && let Err(error) = read_members(reply).and_then(|members| self.add_set(part, members))
        {
            self.missing -= requests.withdraw_requests(reply.header.request_id);
            *self = CombineTask { error: Some(error), ..Self::new(self.operation, self.missing) };
        }
        self.missing == 0
    }

    fn add_set(&mut self, part: usize, mut members: Members) -> Result<(), String> {
        let measure = |member: &Vec<u8>| member.len() + MEMBER_OVERHEAD_BYTES;
        members.retain(|member| !self.union.contains(member));
        match (self.operation, &mut self.result, part) {
            (SetOperation::Intersection, Some(result), _) => {
                result.retain(|it| members.contains(it))
            }
            (SetOperation::Difference, Some(result), _) => {
                for member in &members {
                    result.remove(member);
                }
            }
            (SetOperation::Intersection, None, _) | (SetOperation::Difference, None, 0) => {
                self.collected_bytes = members.iter().map(measure).sum();
                (self.result, self.union) = (Some(members), Members::new());
            }
            (SetOperation::Union | SetOperation::Difference, ..) => {
                self.collected_bytes += members.iter().map(measure).sum::<usize>();
                self.union.extend(members);
            }
        }
        if self.collected_bytes > MAX_COLLECTED_BYTES {
            return Err(format!(
                "UNSUPPORTED ERR the members exceed {MAX_COLLECTED_BYTES} bytes: request fewer keys"
            ));
        }
        Ok(())
    }

    pub(super) fn write_reply(&self, encoder: &mut Encoder<'_>) {
        if let Some(error) = &self.error {
            return encoder.write_error(error);
        }
        let members = self.result.as_ref().unwrap_or(&self.union);
        encoder.write_set(members.len());
        members.iter().for_each(|member| encoder.write_bulk(member));
    }
}

fn read_members(reply: &ReplyFrame<'_>) -> Result<Members, String> {
    if let Status::Error(code) = reply.header.status {
        return Err(format_error(code, reply.body));
    }
    let found = GetReply::decode(reply.body).map_err(describe_invalid_reply)?;
    match find_newest_sibling(&found).map(|newest| newest.decode_typed_value()) {
        None => Ok(Members::new()),
        Some(Some(TypedValue::Set(members))) => Ok(members),
        Some(_) => Err(WRONG_TYPE_ERROR.to_owned()),
    }
}
