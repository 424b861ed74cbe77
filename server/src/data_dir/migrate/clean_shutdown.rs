//! The file `clean_shutdown`, which nodes have left at cluster version 1. A start removes it and
//! renews the incarnation all the same: a copy of the directory may have issued further dots.

use coronet_lsm::env::PAGE_BYTES;
use coronet_ring::Incarnation;
use coronet_ring::bytes::Reader;

use crate::data_dir::file_error::{FileError, FileErrorKind};

pub(super) const NAME: &str = "clean_shutdown";
pub(crate) const MAGIC: &[u8; 8] = b"CORONETE";
pub(crate) const VERSION: u32 = 1;
const CHECKSUMMED_BYTES: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleanShutdown {
    /// Incarnation of the node when it stopped.
    pub incarnation: Incarnation,
    /// Wall clock at the shutdown, microseconds since the Unix epoch.
    pub at_micros: u64,
}

impl CleanShutdown {
    /// Layout, little endian: magic 8, version u32, zero u32, incarnation u64, wall clock in
    /// microseconds u64, crc32c u32 of these 32 bytes, zeros up to the page's end.
    ///
    /// # Errors
    /// If the page is damaged or has another format version; the error gives the offset.
    pub fn parse(page: &[u8]) -> Result<Self, FileError> {
        FileError::check_magic(page, MAGIC, "a clean shutdown record")?;
        let truncated = || FileError::new(page.len(), FileErrorKind::CutOff);
        let page = page.get(..PAGE_BYTES).ok_or_else(truncated)?;
        let mut reader = Reader::new(&page[MAGIC.len()..]);
        let found = reader.u32().ok_or_else(truncated)?;
        if found != VERSION {
            return Err(FileError::new(8, FileErrorKind::Version { found, supported: VERSION }));
        }
        if page[CHECKSUMMED_BYTES..CHECKSUMMED_BYTES + 4]
            != coronet_crc::crc32c(&page[..CHECKSUMMED_BYTES]).to_le_bytes()
        {
            return Err(FileError::new(0, FileErrorKind::Checksum));
        }
        let _zero = reader.u32().ok_or_else(truncated)?;
        Ok(CleanShutdown {
            incarnation: Incarnation(reader.u64().ok_or_else(truncated)?),
            at_micros: reader.u64().ok_or_else(truncated)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixed_bytes::read_pinned_bytes;

    #[test]
    fn stored_record_is_read_unless_it_is_damaged() {
        let record = CleanShutdown { incarnation: Incarnation(7), at_micros: 1_234 };
        let page = read_pinned_bytes("file.clean_shutdown");
        assert_eq!(CleanShutdown::parse(&page), Ok(record));
        let empty = FileError::new(0, FileErrorKind::Empty);
        assert_eq!(CleanShutdown::parse(b""), Err(empty));
        assert_eq!(
            CleanShutdown::parse(&page[..40]),
            Err(FileError::new(40, FileErrorKind::CutOff))
        );
        for at in 0..CHECKSUMMED_BYTES + 4 {
            let mut changed = page.to_vec();
            changed[at] ^= 1;
            assert!(CleanShutdown::parse(&changed).is_err(), "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_invalid(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            prop_assert!(CleanShutdown::parse(&bytes).is_err());
        }
    }
}
