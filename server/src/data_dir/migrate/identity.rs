//! The file `node` of version 1, which release 57a38a05 writes.

use std::path::Path;

use coronet_lsm::env::{Env, PAGE_BYTES};
use coronet_ring::bytes::Reader;

use crate::data_dir::identity::{self, CHECKSUMMED_BYTES};
use crate::data_dir::{DataDirError, FileError, FileErrorKind, Identity};

const VERSION: u32 = 1;
/// The fields before the secret have today's offsets; those after it have moved up by its length.
const SECRET_OFFSET: usize = 40;
const SECRET_BYTES: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::data_dir) struct OldIdentity {
    pub identity: Identity,
    /// Authenticates the causal contexts of a standalone node.
    pub context_secret: u64,
}

impl OldIdentity {
    /// `None` unless the page is an identity of version 1.
    ///
    /// # Errors
    /// If such an identity is damaged.
    pub fn parse(page: &[u8]) -> Result<Option<Self>, FileError> {
        let Err(FileError { kind: FileErrorKind::Version { found: VERSION, .. }, .. }) =
            Identity::parse_current(page)
        else {
            return Ok(None);
        };
        // The version is reported only for a whole page.
        let mut page = page[..PAGE_BYTES].to_vec();
        let (fields, rest) = page.split_at_mut(CHECKSUMMED_BYTES);
        if rest[..4] != coronet_crc::crc32c(fields).to_le_bytes() {
            return Err(FileError::new(0, FileErrorKind::Checksum));
        }
        let context_secret = Reader::new(&fields[SECRET_OFFSET..]).u64().unwrap_or_default();
        fields.copy_within(SECRET_OFFSET + SECRET_BYTES.., SECRET_OFFSET);
        fields[8..12].copy_from_slice(&identity::VERSION.to_le_bytes());
        rest[..4].copy_from_slice(&coronet_crc::crc32c(fields).to_le_bytes());
        Ok(Some(OldIdentity { identity: Identity::parse_current(&page)?, context_secret }))
    }

    /// `None` unless the directory has an identity of version 1.
    pub async fn read<E: Env>(env: &E, dir: &Path) -> Result<Option<Self>, DataDirError> {
        let Some(page) = identity::read_page(env, dir).await? else { return Ok(None) };
        Self::parse(&page).map_err(|error| DataDirError::identity(&identity::path(dir), error))
    }
}
