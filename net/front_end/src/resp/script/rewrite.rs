//! Commands whose write depends on the value. Like a script, they run on the replica that decides.

use coronet_ring::consensus::{Action, Condition, ConditionalWrite, Draft};
use coronet_wire::{Mutation, TypedValue};

use crate::resp::arguments::Arguments;
use crate::resp::atomic::{AtomicWrite, WriteReply};
use crate::resp::data_types::WRONG_TYPE_ERROR;
use crate::resp::reply::Encoder;
use crate::resp::sample::Sample;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::resp) enum Rewrite<'a> {
    Append(&'a [u8]),
    Pop { count: Option<i64> },
}

impl<'a> Rewrite<'a> {
    /// The error has the text of Valkey.
    pub(in crate::resp) fn decode(name: &str, args: Arguments<'a>) -> Result<Self, String> {
        if name == "APPEND" {
            return Ok(Rewrite::Append(args.get(2)));
        }
        match Sample::decode(args) {
            Ok(Sample { count: count @ (None | Some(0..)), .. }) => Ok(Rewrite::Pop { count }),
            Err(error) if args.len() > 3 => Err(error),
            _ => Err("ERR value is out of range, must be positive".to_owned()),
        }
    }

    /// The part of the value that is enough for [`Self::plan`]; empty for all of it.
    pub(in crate::resp) fn encode_selection(self, draw_seed: impl FnOnce() -> u64) -> Vec<u8> {
        match self {
            Rewrite::Append(_) => Vec::new(),
            // Without a member that stays, the draft would delete the set.
            Rewrite::Pop { count } => Sample { count, seed: draw_seed() }.encode_selection(1),
        }
    }

    /// Writes the reply, and returns the write that has to take effect with it.
    pub(super) fn plan(
        self,
        draft: &Draft,
        seed: u64,
        encoder: &mut Encoder<'_>,
    ) -> Option<AtomicWrite> {
        match (self, draft.value()) {
            (Rewrite::Append(tail), value)
                if let Some(head) = value.map_or(Some([][..].into()), TypedValue::to_bytes) =>
            {
                let value = [&head[..], tail].concat();
                encoder.write_integer(value.len() as i64);
                let mut write = ConditionalWrite::new(Condition::Always, Action::Put(&value));
                write.keeps_expiry = true;
                Some(AtomicWrite::new(write, None, WriteReply::Ok))
            }
            (Rewrite::Pop { count }, value @ (None | Some(TypedValue::Set(_)))) => {
                let chosen = match value {
                    Some(TypedValue::Set(members)) => {
                        Sample { count, seed }.choose_distinct(members)
                    }
                    _ => Vec::new(),
                };
                match count {
                    None if chosen.is_empty() => encoder.write_null(),
                    None => {}
                    Some(_) => encoder.write_set(chosen.len()),
                }
                chosen.iter().for_each(|member| encoder.write_bulk(member));
                let removal = Mutation::remove_members(chosen.iter().copied()).encode();
                (!chosen.is_empty()).then(|| AtomicWrite::from_mutation(&removal, WriteReply::Ok))
            }
            _ => {
                encoder.write_error(WRONG_TYPE_ERROR);
                None
            }
        }
    }
}
