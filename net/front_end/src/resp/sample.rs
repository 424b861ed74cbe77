//! Chooses members of a set at random, for SRANDMEMBER and SPOP.

use std::collections::BTreeSet;

use coronet_ring::data_types::Selection;
use coronet_ring::key_hash;

use super::arguments::{Arguments, SYNTAX_ERROR};
use super::data_types::Name;
use super::reply::Encoder;

/// A negative count repeats members, so only these bound the reply.
const MAX_REPEATED_MEMBERS: u64 = 1 << 16;
const MAX_REPEATED_BYTES: usize = 8 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sample {
    /// Without one, the reply is a single member instead of an array.
    pub(super) count: Option<i64>,
    pub(super) seed: u64,
}

impl Sample {
    pub(super) fn decode(args: Arguments<'_>) -> Result<Self, String> {
        let count = match args.len() {
            2 => None,
            3 => Some(args.decode_number(2)?),
            _ => return Err(SYNTAX_ERROR.to_owned()),
        };
        Ok(Sample { count, seed: 0 })
    }

    /// Lets the node draw the members, and `spare` more. Empty if members may repeat.
    pub(super) fn encode_selection(self, spare: u32) -> Vec<u8> {
        let count =
            u32::try_from(self.count.unwrap_or(1)).ok().and_then(|it| it.checked_add(spare));
        count.map_or_else(Vec::new, |count| Selection::encode_sample(count.max(1), self.seed))
    }

    fn draw_below(self, turn: usize, limit: usize) -> usize {
        let hash = key_hash([self.seed, turn as u64].map(u64::to_le_bytes).as_flattened());
        (hash % limit as u64) as usize
    }

    /// Each member at most once. Requires a count that is not negative.
    pub(super) fn choose_distinct(self, members: &BTreeSet<impl Name>) -> Vec<&[u8]> {
        let mut all = Vec::from_iter(members.iter().map(AsRef::as_ref));
        let count = all.len().min(self.count.map_or(1, |count| count as usize));
        for at in 0..count {
            let other = at + self.draw_below(at, members.len() - at);
            all.swap(at, other);
        }
        all.truncate(count);
        all
    }

    /// `None` if the reply would exceed a limit.
    fn choose_repeatedly(self, members: &BTreeSet<impl Name>, count: u64) -> Option<Vec<&[u8]>> {
        let all = Vec::from_iter(members.iter().map(AsRef::as_ref));
        let count = (count <= MAX_REPEATED_MEMBERS).then_some(count as usize)?;
        let chosen = Vec::from_iter((0..count).map(|turn| all[self.draw_below(turn, all.len())]));
        (chosen.iter().map(|it| it.len()).sum::<usize>() <= MAX_REPEATED_BYTES).then_some(chosen)
    }

    pub(super) fn write_reply(self, members: &BTreeSet<impl Name>, encoder: &mut Encoder<'_>) {
        let chosen = match self.count {
            None => {
                return encoder.write_optional(self.choose_distinct(members).pop());
            }
            Some(count @ ..0) if !members.is_empty() => {
                self.choose_repeatedly(members, count.unsigned_abs())
            }
            Some(_) => Some(self.choose_distinct(members)),
        };
        let Some(chosen) = chosen else {
            return encoder.write_error(&format!(
                "UNSUPPORTED ERR the reply exceeds {MAX_REPEATED_MEMBERS} members or \
                 {MAX_REPEATED_BYTES} bytes: ask for fewer"
            ));
        };
        encoder.write_array(chosen.len());
        chosen.iter().for_each(|member| encoder.write_bulk(member));
    }
}
