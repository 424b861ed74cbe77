//! ADMIN: operator commands to one node.

use coronet_model::bytes::Reader;

use super::{DecodeError, KeyList, expect_end, read_u16_bytes, write_u16_bytes};
use crate::Limits;

const ACTION_SCRUB_RATE: u8 = 1;
const ACTION_SCRUB_NOW: u8 = 2;
const ACTION_ACCEPT_LOSS: u8 = 3;
const ACTION_CHECKPOINT: u8 = 4;
const ACTION_REPAIR: u8 = 5;
const ACTION_LIST_CHECKPOINTS: u8 = 6;
const ACTION_REMOVE_CHECKPOINT: u8 = 7;
const ACTION_SET: u8 = 8;
const ACTION_COMPACT: u8 = 9;
const ACTION_FIND_MASKED: u8 = 10;

pub const MAX_CHECKPOINT_NAME_BYTES: usize = 64;

/// The body of an ADMIN request: action u8, then its argument.
///
/// All data cores of the node run the command, except for [`Repair`](AdminRequest::Repair). The
/// reply has the format of a STATS reply and sums the results over the cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminRequest<'a> {
    /// Sets the scrub rate in bytes per second, for all cores together and until the node restarts;
    /// 0 stops the scrub.
    ScrubRate(u64),
    /// Starts a new scrub pass over all SSTables now.
    ScrubNow,
    /// Accepts the loss of quarantined key ranges: reads return the data that remains.
    AcceptLoss,
    /// Creates a checkpoint: a consistent copy of the node's data.
    Checkpoint {
        /// 1 to 64 letters, digits, `.`, `_` and `-`, not starting with a dot.
        name: &'a str,
    },
    /// Returns `bytes.NAME` and `complete.NAME` (0 or 1) for each checkpoint.
    ListCheckpoints,
    /// Deletes a checkpoint, complete or not.
    RemoveCheckpoint { name: &'a str },
    /// Starts a round of anti-entropy with the replicas of higher node ids now.
    Repair {
        /// An empty name selects all keyspaces.
        keyspace: &'a str,
        /// Compares every key, even in leaves whose sums are equal.
        is_full: bool,
    },
    /// Changes a live setting until the node restarts.
    Set { name: &'a str, value: &'a str },
    /// Reports on the rewrite of a keyspace, after starting one if asked.
    Compact { keyspace: &'a str, is_for_all_nodes: bool, starts: bool },
    /// Returns the `position` of the key among `keys` whose masked name
    /// has `hash`, if there is one.
    FindMasked { keyspace: &'a str, hash: u64, keys: KeyList<'a> },
}

impl<'a> AdminRequest<'a> {
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let action = reader.u8().ok_or(DecodeError::Truncated("action"))?;
        let request = match action {
            ACTION_SCRUB_RATE => {
                AdminRequest::ScrubRate(reader.u64().ok_or(DecodeError::Truncated("scrub rate"))?)
            }
            ACTION_SCRUB_NOW => AdminRequest::ScrubNow,
            ACTION_ACCEPT_LOSS => AdminRequest::AcceptLoss,
            ACTION_CHECKPOINT => {
                AdminRequest::Checkpoint { name: read_checkpoint_name(&mut reader)? }
            }
            ACTION_LIST_CHECKPOINTS => AdminRequest::ListCheckpoints,
            ACTION_REMOVE_CHECKPOINT => {
                AdminRequest::RemoveCheckpoint { name: read_checkpoint_name(&mut reader)? }
            }
            ACTION_REPAIR => {
                let keyspace = read_text(&mut reader, "keyspace")?;
                AdminRequest::Repair { keyspace, is_full: read_flag(&mut reader, "full")? }
            }
            ACTION_SET => AdminRequest::Set {
                name: read_text(&mut reader, "setting name")?,
                value: read_text(&mut reader, "setting value")?,
            },
            ACTION_COMPACT => AdminRequest::Compact {
                is_for_all_nodes: read_flag(&mut reader, "all nodes")?,
                keyspace: read_text(&mut reader, "keyspace")?,
                starts: read_flag(&mut reader, "start")?,
            },
            ACTION_FIND_MASKED => {
                let keyspace = read_text(&mut reader, "keyspace")?;
                let hash = reader.u64().ok_or(DecodeError::Truncated("hash"))?;
                // The keys are only hashed, so the limit of the frame is enough.
                let keys = KeyList::decode(reader.rest(), &Limits::new(u32::MAX, 0))?;
                return Ok(AdminRequest::FindMasked { keyspace, hash, keys });
            }
            _ => return Err(DecodeError::OutOfBounds("action")),
        };
        expect_end(&reader)?;
        Ok(request)
    }

    pub fn write(&self, body: &mut Vec<u8>) {
        match self {
            AdminRequest::ScrubRate(rate) => {
                body.push(ACTION_SCRUB_RATE);
                body.extend_from_slice(&rate.to_le_bytes());
            }
            AdminRequest::ScrubNow => body.push(ACTION_SCRUB_NOW),
            AdminRequest::AcceptLoss => body.push(ACTION_ACCEPT_LOSS),
            AdminRequest::Checkpoint { name } => {
                body.push(ACTION_CHECKPOINT);
                write_u16_bytes(body, |body| body.extend_from_slice(name.as_bytes()));
            }
            AdminRequest::ListCheckpoints => body.push(ACTION_LIST_CHECKPOINTS),
            AdminRequest::RemoveCheckpoint { name } => {
                body.push(ACTION_REMOVE_CHECKPOINT);
                write_u16_bytes(body, |body| body.extend_from_slice(name.as_bytes()));
            }
            AdminRequest::Repair { keyspace, is_full } => {
                body.push(ACTION_REPAIR);
                write_u16_bytes(body, |body| body.extend_from_slice(keyspace.as_bytes()));
                body.push(u8::from(*is_full));
            }
            AdminRequest::Set { name, value } => {
                body.push(ACTION_SET);
                write_u16_bytes(body, |body| body.extend_from_slice(name.as_bytes()));
                write_u16_bytes(body, |body| body.extend_from_slice(value.as_bytes()));
            }
            AdminRequest::Compact { keyspace, is_for_all_nodes, starts } => {
                body.extend([ACTION_COMPACT, u8::from(*is_for_all_nodes)]);
                write_u16_bytes(body, |body| body.extend_from_slice(keyspace.as_bytes()));
                body.push(u8::from(*starts));
            }
            AdminRequest::FindMasked { keyspace, hash, keys } => {
                body.push(ACTION_FIND_MASKED);
                write_u16_bytes(body, |body| body.extend_from_slice(keyspace.as_bytes()));
                body.extend_from_slice(&hash.to_le_bytes());
                keys.write(body);
            }
        }
    }
}

fn read_flag(reader: &mut Reader<'_>, field: &'static str) -> Result<bool, DecodeError> {
    match reader.u8().ok_or(DecodeError::Truncated(field))? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError::OutOfBounds(field)),
    }
}

pub(super) fn read_text<'a>(
    reader: &mut Reader<'a>,
    field: &'static str,
) -> Result<&'a str, DecodeError> {
    std::str::from_utf8(read_u16_bytes(reader, field)?).map_err(|_| DecodeError::Text(field))
}

pub(super) fn read_checkpoint_name<'a>(reader: &mut Reader<'a>) -> Result<&'a str, DecodeError> {
    let name = read_text(reader, "checkpoint name")?;
    if !is_valid_checkpoint_name(name) {
        return Err(DecodeError::OutOfBounds("checkpoint name"));
    }
    Ok(name)
}

/// Whether `name` can name a checkpoint. It becomes a directory name, so it must not contain a
/// path.
pub fn is_valid_checkpoint_name(name: &str) -> bool {
    (1..=MAX_CHECKPOINT_NAME_BYTES).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_round_trip_and_other_bodies_are_refused() {
        let mut keys = crate::codec::KeyListBuf::new();
        assert!(keys.push(b"a") && keys.push(b"bc"));
        let actions = [
            AdminRequest::FindMasked { keyspace: "carts", hash: 7, keys: keys.as_list() },
            AdminRequest::ScrubRate(10 << 20),
            AdminRequest::ScrubNow,
            AdminRequest::AcceptLoss,
            AdminRequest::Checkpoint { name: "2026-11-21_a.b" },
            AdminRequest::ListCheckpoints,
            AdminRequest::RemoveCheckpoint { name: "a" },
            AdminRequest::Repair { keyspace: "", is_full: true },
            AdminRequest::Repair { keyspace: "carts", is_full: false },
            AdminRequest::Set { name: "write.blind", value: "siblings" },
            AdminRequest::Compact { keyspace: "carts", is_for_all_nodes: true, starts: false },
        ];
        for action in actions {
            let mut body = Vec::new();
            action.write(&mut body);
            assert_eq!(AdminRequest::decode(&body), Ok(action));
            for len in 0..body.len() {
                assert!(AdminRequest::decode(&body[..len]).is_err(), "{action:?} cut to {len}");
            }
            body.push(0);
            assert!(AdminRequest::decode(&body).is_err());
        }
        assert_eq!(AdminRequest::decode(&[255]), Err(DecodeError::OutOfBounds("action")));
    }

    #[test]
    fn checkpoint_name_with_a_path_is_refused() {
        let long = "x".repeat(MAX_CHECKPOINT_NAME_BYTES + 1);
        for name in ["", ".", "..", ".hidden", "a/b", "a\\b", "a b", "a\0", "ä", &long] {
            let mut body = Vec::new();
            AdminRequest::Checkpoint { name }.write(&mut body);
            let refused = Err(DecodeError::OutOfBounds("checkpoint name"));
            assert_eq!(AdminRequest::decode(&body), refused, "{name:?}");
            body[0] = ACTION_REMOVE_CHECKPOINT;
            assert_eq!(AdminRequest::decode(&body), refused, "{name:?}");
        }
        assert!(is_valid_checkpoint_name(&long[1..]));
        assert!(is_valid_checkpoint_name("a"));
    }
}
