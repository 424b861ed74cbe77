//! The file `node`: the node's identity and the valid generation of engines. One page, replaced
//! atomically.

use std::io;
use std::path::{Path, PathBuf};

use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use coronet_ring::bytes::Reader;
use coronet_ring::{Incarnation, NodeId, PartitionMap};

use super::DataDirError;
use super::file_error::{FileError, FileErrorKind};
use super::migrate::OldIdentity;

pub(crate) const MAGIC: &[u8; 8] = b"CORONETN";
/// Also covers the formats in the data directory that have no version of their own.
pub(crate) const VERSION: u32 = 3;
pub(super) const CHECKSUMMED_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Random, drawn when the directory was created.
    pub node_id: NodeId,
    /// Actor in the dots of this node. Renewed when the node may have lost writes.
    pub incarnation: Incarnation,
    /// Fixed when the directory is created.
    pub partitions: u32,
    /// Number of data cores, and so of engines in the valid generation.
    pub cores: u16,
    /// Generation of engine directories in use, from 1.
    pub generation: u64,
}

impl Identity {
    /// Layout, little endian: magic 8, version u32, partitions u32, node id u128, incarnation u64,
    /// generation u64, cores u16, zeros up to 64, crc32c u32 of these 64 bytes, zeros up to the
    /// page's end.
    pub(crate) fn encode(&self) -> AlignedBuf {
        let mut page = AlignedBuf::with_capacity(PAGE_BYTES);
        page.extend_from_slice(MAGIC);
        page.extend_from_slice(&VERSION.to_le_bytes());
        page.extend_from_slice(&self.partitions.to_le_bytes());
        page.extend_from_slice(&self.node_id.0.to_le_bytes());
        page.extend_from_slice(&self.incarnation.0.to_le_bytes());
        page.extend_from_slice(&self.generation.to_le_bytes());
        page.extend_from_slice(&self.cores.to_le_bytes());
        page.extend_from_slice(&[0; CHECKSUMMED_BYTES - 50]);
        let sum = coronet_crc::crc32c(&page);
        page.extend_from_slice(&sum.to_le_bytes());
        page.pad_to_page();
        page
    }

    /// Decodes the content of the identity file at `path`.
    pub fn decode(path: &Path, page: &[u8]) -> Result<Self, DataDirError> {
        Self::parse_current(page).map_err(|error| DataDirError::identity(path, error))
    }

    /// Also reads the identity of an earlier release, whose directory is still to be converted.
    ///
    /// # Errors
    /// If the page is damaged or has an unknown format version; the error gives the offset.
    pub fn parse(page: &[u8]) -> Result<Self, FileError> {
        match OldIdentity::parse(page)? {
            Some(old) => Ok(old.identity),
            None => Self::parse_current(page),
        }
    }

    /// Refuses every format version but today's.
    pub(crate) fn parse_current(page: &[u8]) -> Result<Self, FileError> {
        FileError::check_magic(page, MAGIC, "an identity file")?;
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
        let identity = Identity {
            partitions: reader.u32().ok_or_else(truncated)?,
            node_id: NodeId(reader.u128().ok_or_else(truncated)?),
            incarnation: Incarnation(reader.u64().ok_or_else(truncated)?),
            generation: reader.u64().ok_or_else(truncated)?,
            cores: reader.u16().ok_or_else(truncated)?,
        };
        if PartitionMap::new(identity.partitions, identity.cores).is_err() {
            return Err(FileError::new(
                12,
                FileErrorKind::Invalid("invalid numbers of partitions and cores"),
            ));
        }
        if identity.generation == 0 {
            return Err(FileError::new(
                40,
                FileErrorKind::Invalid("generation 0, but the first is 1"),
            ));
        }
        Ok(identity)
    }

    /// `None` if the directory has no identity yet.
    pub(super) async fn read<E: Env>(env: &E, dir: &Path) -> Result<Option<Self>, DataDirError> {
        let page = read_page(env, dir).await?;
        page.map(|page| Self::decode(&path(dir), &page)).transpose()
    }

    /// Replaces the file: writes and syncs a temporary one and renames it. A crash leaves either
    /// the old or the new identity.
    pub(super) async fn write<E: Env>(&self, env: &E, dir: &Path) -> Result<(), DataDirError> {
        let path = path(dir);
        let temporary = temporary_path(dir);
        match env.remove(&temporary).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(DataDirError::io("remove", &temporary, &error));
            }
            _ => {}
        }
        let at_temporary =
            |op| move |error: io::Error| DataDirError::io(op, &temporary_path(dir), &error);
        let file =
            env.open(&temporary, OpenMode::CreateNew).await.map_err(at_temporary("create"))?;
        let (written, _) = file.write_at(0, self.encode()).await;
        written.map_err(at_temporary("write"))?;
        file.sync().await.map_err(at_temporary("sync"))?;
        drop(file);
        env.rename(&temporary, &path).await.map_err(at_temporary("rename"))?;
        env.sync_dir(dir).await.map_err(|error| DataDirError::io("sync", dir, &error))
    }
}

/// `None` if the directory has no identity.
pub(super) async fn read_page<E: Env>(
    env: &E,
    dir: &Path,
) -> Result<Option<AlignedBuf>, DataDirError> {
    let path = path(dir);
    let file = match env.open(&path, OpenMode::Read).await {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(DataDirError::io("open", &path, &error)),
    };
    let page = file
        .read_at(0, PAGE_BYTES)
        .await
        .map_err(|error| DataDirError::io("read", &path, &error))?;
    Ok(Some(page))
}

pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join("node")
}

fn temporary_path(dir: &Path) -> PathBuf {
    dir.join("node.new")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    fn build_identity() -> Identity {
        Identity {
            node_id: NodeId(7 << 100),
            incarnation: Incarnation(9),
            partitions: 1024,
            cores: 3,
            generation: 2,
        }
    }

    #[test]
    fn identity_survives_a_round_trip() {
        let page = build_identity().encode();
        assert_eq!(page.len(), PAGE_BYTES);
        assert_eq!(Identity::decode(Path::new("node"), &page).unwrap(), build_identity());
    }

    #[test]
    fn flipped_bit_is_detected() {
        let page = build_identity().encode();
        for bit in 0..(CHECKSUMMED_BYTES + 4) * 8 {
            let mut bad = page.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Identity::decode(Path::new("node"), &bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn errors_carry_their_offset() {
        let page = build_identity().encode();
        let error = |bytes: &[u8]| Identity::parse(bytes).unwrap_err();
        assert_eq!(error(&page[..20]), FileError::new(20, FileErrorKind::CutOff));
        assert_eq!(
            error(&page[..PAGE_BYTES - 1]),
            FileError::new(PAGE_BYTES - 1, FileErrorKind::CutOff)
        );
        assert_eq!(error(b""), FileError::new(0, FileErrorKind::Empty));
        assert_eq!(error(&[0; PAGE_BYTES]), FileError::new(0, FileErrorKind::Zeros));
        let no_generation = Identity { generation: 0, ..build_identity() };
        assert_eq!(error(&no_generation.encode()).offset, 40);
        let no_cores = Identity { cores: 0, ..build_identity() };
        assert_eq!(error(&no_cores.encode()).offset, 12);
    }

    #[test]
    fn newer_version_is_reported() {
        let mut page = build_identity().encode();
        page[8] = 9;
        let error = Identity::decode(Path::new("node"), &page).unwrap_err().to_string();
        assert!(error.contains("version 9"), "{error}");
    }

    #[test]
    fn identity_has_fixed_bytes() {
        let page = pin_bytes("file.identity", &build_identity().encode());
        assert_eq!(Identity::parse(&page), Ok(build_identity()));
    }
}
