//! CHECKPOINT: lists and reads the files of one engine in a checkpoint.

use coronet_model::CoreId;
use coronet_model::bytes::Reader;

use super::admin::read_checkpoint_name;
use super::{DecodeError, expect_end, write_u16_bytes};

const ACTION_LIST: u8 = 1;
const ACTION_READ: u8 = 2;

/// The body of a CHECKPOINT request: name (u16 length, bytes), core u16, action u8, position u64,
/// and for a read the file name (u16 length, bytes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointRequest<'a> {
    pub name: &'a str,
    /// The data core whose engine is read.
    pub core: CoreId,
    pub action: CheckpointAction<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckpointAction<'a> {
    /// The reply is a page of [`CheckpointFile`]s, sorted by name; it is empty after the last.
    List { skip: u64 },
    /// The reply has the next bytes at `offset`; it is empty at the end of the file. `file` follows
    /// the rules of checkpoint names, so it cannot contain a path.
    Read { file: &'a str, offset: u64 },
}

impl<'a> CheckpointRequest<'a> {
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let name = read_checkpoint_name(&mut reader)?;
        let core = CoreId(reader.u16().ok_or(DecodeError::Truncated("core"))?);
        let action = reader.u8().ok_or(DecodeError::Truncated("action"))?;
        let position = reader.u64().ok_or(DecodeError::Truncated("position"))?;
        let action = match action {
            ACTION_LIST => CheckpointAction::List { skip: position },
            ACTION_READ => CheckpointAction::Read {
                file: read_checkpoint_name(&mut reader)?,
                offset: position,
            },
            _ => return Err(DecodeError::OutOfBounds("action")),
        };
        expect_end(&reader)?;
        Ok(CheckpointRequest { name, core, action })
    }

    pub(crate) fn write(&self, body: &mut Vec<u8>) {
        write_u16_bytes(body, |body| body.extend_from_slice(self.name.as_bytes()));
        body.extend_from_slice(&self.core.0.to_le_bytes());
        match self.action {
            CheckpointAction::List { skip } => {
                body.push(ACTION_LIST);
                body.extend_from_slice(&skip.to_le_bytes());
            }
            CheckpointAction::Read { file, offset } => {
                body.push(ACTION_READ);
                body.extend_from_slice(&offset.to_le_bytes());
                write_u16_bytes(body, |body| body.extend_from_slice(file.as_bytes()));
            }
        }
    }
}

/// An entry of a listing: name (u16 length, bytes), size u64, checksum u128.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointFile {
    pub name: String,
    pub bytes: u64,
    /// Identifies an SSTable or a blob file; 0 for files that change.
    pub checksum: u128,
}

impl CheckpointFile {
    pub fn write(&self, body: &mut Vec<u8>) {
        write_u16_bytes(body, |body| body.extend_from_slice(self.name.as_bytes()));
        body.extend_from_slice(&self.bytes.to_le_bytes());
        body.extend_from_slice(&self.checksum.to_le_bytes());
    }

    pub fn decode_page(body: &[u8]) -> Result<Vec<Self>, DecodeError> {
        let mut reader = Reader::new(body);
        let mut files = Vec::new();
        while !reader.is_empty() {
            files.push(CheckpointFile {
                name: read_checkpoint_name(&mut reader)?.to_owned(),
                bytes: reader.u64().ok_or(DecodeError::Truncated("file size"))?,
                checksum: reader.u128().ok_or(DecodeError::Truncated("checksum"))?,
            });
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_round_trips_unless_a_name_has_a_path() {
        for (name, file) in [("a", "000001.sst"), ("..", "node"), ("a", "../../node"), ("a", "/x")]
        {
            let action = CheckpointAction::Read { file, offset: 4096 };
            let request = CheckpointRequest { name, core: CoreId(1), action };
            let mut body = Vec::new();
            request.write(&mut body);
            let expected = file.ends_with(".sst").then_some(request);
            assert_eq!(CheckpointRequest::decode(&body).ok(), expected);
        }
    }
}
