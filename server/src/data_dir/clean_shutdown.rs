//! The file `clean_shutdown`: proves that the node lost no writes when it stopped.
//!
//! A replica sends a write to others before its own disk has it, and a client gets the dot of a
//! buffered write. After a crash they may know a dot that this node has forgotten, and under the
//! same incarnation the node would issue that dot again for another write. Without a valid record
//! the node therefore renews its incarnation when it starts.
//!
//! A restored backup contains an old record, and a directory that lost its engines still has one. A
//! record is therefore valid only for the incarnation it names, for one hour, and if every engine
//! exists. What passes these checks is detected when a replica or client sends a dot that this node
//! does not know ([`crate::node::shard`]). That can be too late, so from cluster version 2 a node
//! leaves no record.

use std::io;
use std::path::{Path, PathBuf};

use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use coronet_ring::Incarnation;
use coronet_ring::bytes::Reader;

use super::file_error::{FileError, FileErrorKind};
use super::{DataDirError, Identity, layout};

pub(crate) const MAGIC: &[u8; 8] = b"CORONETE";
pub(crate) const VERSION: u32 = 1;
const CHECKSUMMED_BYTES: usize = 32;
/// One hour: longer than any restart, shorter than the age of a backup.
const MAX_RECORD_AGE_MICROS: u64 = 60 * 60 * 1_000_000;

fn path(dir: &Path) -> PathBuf {
    dir.join("clean_shutdown")
}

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
    pub(crate) fn encode(&self) -> AlignedBuf {
        let mut page = AlignedBuf::with_capacity(PAGE_BYTES);
        page.extend_from_slice(MAGIC);
        page.extend_from_slice(&VERSION.to_le_bytes());
        page.extend_from_slice(&[0; 4]);
        page.extend_from_slice(&self.incarnation.0.to_le_bytes());
        page.extend_from_slice(&self.at_micros.to_le_bytes());
        let sum = coronet_crc::crc32c(&page);
        page.extend_from_slice(&sum.to_le_bytes());
        page.pad_to_page();
        page
    }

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

/// Makes the record durable.
pub(super) async fn write_record<E: Env>(
    env: &E,
    dir: &Path,
    incarnation: Incarnation,
) -> Result<(), DataDirError> {
    let path = path(dir);
    let failed = |op| move |error: io::Error| DataDirError::io(op, &self::path(dir), &error);
    // Written in place: a record torn by a crash is invalid.
    let file = env.open(&path, OpenMode::CreateNew).await.map_err(failed("create"))?;
    let record = CleanShutdown { incarnation, at_micros: env.wall_micros() };
    let (written, _) = file.write_at(0, record.encode()).await;
    written.map_err(failed("write"))?;
    file.sync().await.map_err(failed("sync"))?;
    env.sync_dir(dir).await.map_err(|error| DataDirError::io("sync", dir, &error))
}

/// Removes the record durably, before the node writes anything. Returns whether it was valid.
pub(super) async fn consume_record<E: Env>(
    env: &E,
    dir: &Path,
    identity: &Identity,
) -> Result<bool, DataDirError> {
    let path = path(dir);
    let page = match env.open(&path, OpenMode::Read).await {
        // An unreadable or truncated record counts as invalid.
        Ok(file) => file.read_at(0, PAGE_BYTES).await.ok(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(DataDirError::io("open", &path, &error)),
    };
    env.remove(&path).await.map_err(|error| DataDirError::io("remove", &path, &error))?;
    env.sync_dir(dir).await.map_err(|error| DataDirError::io("sync", dir, &error))?;
    let Some(record) = page.and_then(|page| CleanShutdown::parse(&page).ok()) else {
        return Ok(false);
    };
    let age = env.wall_micros().checked_sub(record.at_micros);
    let is_recent = age.is_some_and(|age| age <= MAX_RECORD_AGE_MICROS);
    let is_own = record.incarnation == identity.incarnation;
    Ok(is_recent && is_own && has_engines(env, dir, identity).await?)
}

/// Whether every core has an engine. An engine writes its manifest first.
async fn has_engines<E: Env>(
    env: &E,
    dir: &Path,
    identity: &Identity,
) -> Result<bool, DataDirError> {
    for core in 0..identity.cores {
        let core_dir = layout::core_dir(dir, identity.generation, core);
        let names = match env.list(&core_dir).await {
            Ok(names) => names,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(DataDirError::io("list", &core_dir, &error)),
        };
        if !names.iter().any(|path| is_manifest(path)) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_manifest(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("MANIFEST-"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn clean_shutdown_survives_a_round_trip() {
        let record = CleanShutdown { incarnation: Incarnation(7), at_micros: 1_234 };
        let page = record.encode();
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

    #[test]
    fn record_has_fixed_bytes() {
        let record = CleanShutdown { incarnation: Incarnation(7), at_micros: 1_234 };
        assert_eq!(
            CleanShutdown::parse(&pin_bytes("file.clean_shutdown", &record.encode())),
            Ok(record)
        );
    }
}
