//! The actions of ADMIN from 9 on, which the data cores of one node or of all run on a keyspace.
//!
//! The released [`Request`](super::Request) can get no further variant, so they are decoded beside it.

use coronet_ring::bytes::Reader;

use super::admin::read_text;
use super::{DecodeError, expect_end, write_u16_bytes};
use crate::{Op, RequestFrame};

const FIRST_ACTION: u8 = 9;
const ACTION_COMPACT: u8 = 9;

/// Body: action u8, all nodes u8, keyspace (u16 length, bytes), the arguments of the action. The
/// reply has the format of a STATS reply and sums the counters of the cores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorCommand {
    pub keyspace: String,
    pub is_for_all_nodes: bool,
    pub action: CommandAction,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandAction {
    /// Reports on the rewrite of the keyspace, after starting one if asked.
    Compact { starts: bool },
}

impl OperatorCommand {
    pub fn is_in(frame: &RequestFrame<'_>) -> bool {
        frame.header.op == Op::Admin && frame.body.first().is_some_and(|it| *it >= FIRST_ACTION)
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body);
        let number = reader.u8().ok_or(DecodeError::Truncated("action"))?;
        let is_for_all_nodes = read_flag(reader, "all nodes")?;
        let keyspace = read_text(reader, "keyspace")?.to_owned();
        let action = match number {
            ACTION_COMPACT => CommandAction::Compact { starts: read_flag(reader, "start")? },
            _ => return Err(DecodeError::OutOfBounds("action")),
        };
        expect_end(reader)?;
        Ok(OperatorCommand { keyspace, is_for_all_nodes, action })
    }

    pub fn write(&self, body: &mut Vec<u8>) {
        let (number, arguments) = match &self.action {
            CommandAction::Compact { starts } => (ACTION_COMPACT, vec![u8::from(*starts)]),
        };
        body.extend([number, self.is_for_all_nodes.into()]);
        write_u16_bytes(body, |body| body.extend_from_slice(self.keyspace.as_bytes()));
        body.extend(arguments);
    }
}

impl CommandAction {
    /// Whether the audit log has the command although it is permitted.
    pub fn is_audited(&self) -> bool {
        match self {
            CommandAction::Compact { starts } => *starts,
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
