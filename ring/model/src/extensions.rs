//! Typed extensions at the end of stored objects and of messages between nodes: a later release
//! adds a field without a new version of the format.
//!
//! The format has a count u8. Each extension is a type u8, a length u32 and that many bytes; types
//! ascend, so that equal content has equal bytes. Readers skip unknown types below
//! [`MIN_REQUIRED_TYPE`] and refuse the others. An object that an older node changes loses the
//! extensions that this node does not know, so write new ones only after all nodes are upgraded.

use thiserror::Error;

use crate::bytes::Reader;

/// The lowest type that a reader must know.
pub const MIN_REQUIRED_TYPE: u8 = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ExtensionError {
    #[error("extension is truncated: check the disk or node that it came from")]
    Truncated,
    /// The types do not ascend, or a known extension has an invalid content.
    #[error("extension of type {0} is malformed: check the disk or node that it came from")]
    Malformed(u8),
    #[error("extension of type {0} needs a later release: upgrade coronetd")]
    Unknown(u8),
}

/// Passes each of `count` extensions to `read`, which returns whether it knows the type.
#[inline(always)] // a write reads the extensions of a dozen objects
pub fn read<'a>(
    reader: &mut Reader<'a>,
    count: u8,
    mut read: impl FnMut(u8, &'a [u8]) -> Result<bool, ExtensionError>,
) -> Result<(), ExtensionError> {
    let mut last = None;
    for _ in 0..count {
        let kind = reader.u8().ok_or(ExtensionError::Truncated)?;
        let len = reader.u32().ok_or(ExtensionError::Truncated)?;
        let body = reader.take(len as usize).ok_or(ExtensionError::Truncated)?;
        if last >= Some(kind) {
            return Err(ExtensionError::Malformed(kind));
        }
        last = Some(kind);
        if !read(kind, body)? && kind >= MIN_REQUIRED_TYPE {
            return Err(ExtensionError::Unknown(kind));
        }
    }
    Ok(())
}

/// Appends extensions, in the order of their types, and counts them.
#[derive(Debug)]
pub struct ExtensionWriter<'a> {
    into: &'a mut Vec<u8>,
    count_at: usize,
}

impl<'a> ExtensionWriter<'a> {
    /// `count_at`: offset of the count in `into`, already written as 0.
    pub fn new(into: &'a mut Vec<u8>, count_at: usize) -> Self {
        Self { into, count_at }
    }

    #[inline]
    pub fn push(&mut self, kind: u8, write_body: impl FnOnce(&mut Vec<u8>)) {
        self.into[self.count_at] += 1;
        self.into.extend_from_slice(&[kind, 0, 0, 0, 0]);
        let start = self.into.len() - 4;
        write_body(self.into);
        let len = (self.into.len() - start - 4) as u32; // objects and messages are far below 4 GiB
        self.into[start..start + 4].copy_from_slice(&len.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_extensions(kinds: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0];
        let mut writer = ExtensionWriter::new(&mut bytes, 0);
        for kind in kinds {
            writer.push(*kind, |into| into.extend_from_slice(&[*kind; 3]));
        }
        bytes
    }

    /// Reads as a release that knows only type 2.
    fn read_known(bytes: &[u8]) -> Result<Vec<u8>, ExtensionError> {
        let mut known = Vec::new();
        read(&mut Reader::new(&bytes[1..]), bytes[0], |kind, body| {
            if kind == 2 {
                known.extend_from_slice(body);
            }
            Ok(kind == 2)
        })?;
        Ok(known)
    }

    #[test]
    fn unknown_types_are_skipped_unless_required() {
        assert_eq!(read_known(&encode_extensions(&[])), Ok(Vec::new()));
        assert_eq!(read_known(&encode_extensions(&[1, 2, 127])), Ok(vec![2; 3]));
        assert_eq!(read_known(&encode_extensions(&[2, 128])), Err(ExtensionError::Unknown(128)));
    }

    #[test]
    fn truncated_repeated_and_unordered_extensions_are_refused() {
        let bytes = encode_extensions(&[2, 3]);
        for len in 1..bytes.len() {
            assert_eq!(read_known(&bytes[..len]), Err(ExtensionError::Truncated));
        }
        assert_eq!(read_known(&encode_extensions(&[2, 2])), Err(ExtensionError::Malformed(2)));
        assert_eq!(read_known(&encode_extensions(&[3, 2])), Err(ExtensionError::Malformed(2)));
    }
}
