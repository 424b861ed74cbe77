//! Errors in the content of a data directory's small files.

use coronet_ring::bytes::describe_version;
use thiserror::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{kind}")]
pub struct FileError {
    /// Byte offset of the error in the file.
    pub offset: u64,
    pub kind: FileErrorKind,
}

/// Each message completes a sentence that starts with a file name; the caller adds the fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum FileErrorKind {
    #[error("is empty")]
    Empty,
    #[error("contains only zeros")]
    Zeros,
    #[error("is not {0} of Coronet")]
    WrongMagic(&'static str),
    #[error("is truncated")]
    CutOff,
    /// Written by an older or a newer release.
    #[error("has {}", describe_version(*found, *supported))]
    Version { found: u32, supported: u32 },
    #[error("fails its checksum")]
    Checksum,
    /// The checksum is correct, but the content is not.
    #[error("contains {0}")]
    Invalid(&'static str),
}

impl FileErrorKind {
    /// The file is intact, so it has an extension or a nested version that came after this release.
    pub(crate) const NEWER_CONTENT: Self = FileErrorKind::Invalid(
        "data that this release cannot decode; a newer release wrote it: upgrade coronetd",
    );

    /// Whether an older or a newer release wrote the file, which says nothing about damage.
    pub fn is_other_release(self) -> bool {
        matches!(self, FileErrorKind::Version { .. } | Self::NEWER_CONTENT)
    }
}

impl FileError {
    pub(crate) fn new(offset: usize, kind: FileErrorKind) -> Self {
        FileError { offset: offset as u64, kind }
    }

    /// Checks that `bytes` starts with `magic`; `name` describes such a file in the error.
    pub(crate) fn check_magic(
        bytes: &[u8],
        magic: &[u8; 8],
        name: &'static str,
    ) -> Result<(), FileError> {
        if bytes.is_empty() {
            Err(FileError::new(0, FileErrorKind::Empty))
        } else if bytes.starts_with(magic) {
            Ok(())
        } else if bytes.iter().all(|byte| *byte == 0) {
            Err(FileError::new(0, FileErrorKind::Zeros))
        } else if magic.starts_with(bytes) {
            Err(FileError::new(bytes.len(), FileErrorKind::CutOff))
        } else {
            Err(FileError::new(0, FileErrorKind::WrongMagic(name)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_magic_has_distinct_errors() {
        let check = |bytes: &[u8]| FileError::check_magic(bytes, b"CORONETN", "an identity file");
        assert_eq!(check(b"CORONETN rest"), Ok(()));
        for (bytes, offset, text) in [
            (&b""[..], 0, "is empty"),
            (&[0; 20], 0, "contains only zeros"),
            (b"CORO", 4, "is truncated"),
            (b"CORTABLE", 0, "is not an identity file of Coronet"),
        ] {
            let error = check(bytes).unwrap_err();
            assert_eq!((error.offset, error.to_string().as_str()), (offset, text));
        }
    }
}
