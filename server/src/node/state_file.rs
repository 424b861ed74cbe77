//! State files: small files in the data directory that are replaced as a whole.

use std::io;
use std::path::Path;

use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use coronet_ring::bytes::Reader;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::gossip::snapshot::Snapshot;
use coronet_ring::topology::log::{STATE_VERSION, decode_state_owner};
use coronet_ring::{Horizon, NodeId, Topology};

use crate::data_dir::{FileError, FileErrorKind};

/// Magic, then length u32 and CRC-32C of the content, which has a format and version of its own.
pub(crate) const HEADER_BYTES: usize = 16;
const MAX_CONTENT_BYTES: usize = 16 << 20;

pub(crate) struct StateFile {
    pub name: &'static str,
    pub magic: &'static [u8; 8],
    /// What errors call the file, with an article.
    pub description: &'static str,
}

/// Members, keyspaces and placement as this node last knew them, so that it can start while all
/// other nodes are unreachable.
pub(crate) const CLUSTER_VIEW: StateFile =
    StateFile { name: "cluster", magic: b"CORONETC", description: "a cluster state file" };

/// Term, vote and entries of the topology log. A voter must not forget them.
pub(crate) const TOPOLOGY_LOG: StateFile =
    StateFile { name: "topology", magic: b"CORONETT", description: "a topology log" };

/// The cycle of garbage collection and the stable point.
pub(crate) const HORIZON: StateFile =
    StateFile { name: "horizon", magic: b"CORONETH", description: "a horizon file" };

pub(crate) const HORIZON_VERSION: u8 = 1;

pub(crate) fn encode_horizon(horizon: Horizon) -> Vec<u8> {
    let mut content = vec![HORIZON_VERSION];
    horizon.write(&mut content);
    content
}

pub(crate) fn decode_horizon(content: &[u8]) -> Result<Horizon, FileError> {
    decode_versioned(content, HORIZON_VERSION, Horizon::read)
}

/// The secret that masks keys in logs and reports.
pub(crate) const MASK_SECRET: StateFile =
    StateFile { name: "mask_secret", magic: b"CORONETS", description: "a file with a secret" };

pub(crate) const MASK_SECRET_VERSION: u8 = 1;

pub(crate) fn encode_mask_secret(secret: MaskSecret) -> Vec<u8> {
    let mut content = vec![MASK_SECRET_VERSION];
    secret.write(&mut content);
    content
}

pub(crate) fn decode_mask_secret(file: &[u8]) -> Result<MaskSecret, FileError> {
    decode_versioned(MASK_SECRET.decode_content(file)?, MASK_SECRET_VERSION, MaskSecret::read)
}

/// The content begins with its version.
fn decode_versioned<T>(
    content: &[u8],
    version: u8,
    read: impl FnOnce(&mut Reader<'_>) -> Option<T>,
) -> Result<T, FileError> {
    let decoded = match content.split_first() {
        Some((&found, rest)) if found == version => read(&mut Reader::new(rest)),
        Some((&found, _)) => {
            let kind = FileErrorKind::Version { found: found.into(), supported: version.into() };
            return Err(FileError::new(HEADER_BYTES, kind));
        }
        None => None,
    };
    decoded.ok_or_else(|| FileError::new(HEADER_BYTES + content.len(), FileErrorKind::CutOff))
}

pub(crate) fn decode_stored_topology(view: &Snapshot) -> Result<Option<Topology>, FileError> {
    let topology = view.delta.topology.as_deref().map(Topology::decode).transpose();
    topology.map_err(|_| FileError::new(HEADER_BYTES, FileErrorKind::NEWER_CONTENT))
}

/// Decodes the content of [`TOPOLOGY_LOG`] and returns the node that wrote it.
pub(crate) fn decode_log_owner(content: &[u8]) -> Result<NodeId, FileError> {
    let kind = match content.first() {
        None => FileErrorKind::CutOff,
        Some(&STATE_VERSION) => FileErrorKind::NEWER_CONTENT,
        Some(&found) => {
            FileErrorKind::Version { found: found.into(), supported: STATE_VERSION.into() }
        }
    };
    decode_state_owner(content).ok_or(FileError::new(HEADER_BYTES, kind))
}

impl StateFile {
    /// Adds the path of this file in `dir` to an error.
    pub(crate) fn locate_error(&self, dir: &Path, error: FileError) -> io::Error {
        io::Error::other(format!("{}: {error}", dir.join(self.name).display()))
    }

    pub fn encode(&self, content: &[u8]) -> AlignedBuf {
        let mut bytes = AlignedBuf::with_capacity(HEADER_BYTES + content.len() + PAGE_BYTES);
        bytes.extend_from_slice(self.magic);
        bytes.extend_from_slice(&(content.len() as u32).to_le_bytes()); // below MAX_CONTENT_BYTES
        bytes.extend_from_slice(&coronet_crc::crc32c(content).to_le_bytes());
        bytes.extend_from_slice(content);
        bytes.pad_to_page();
        bytes
    }

    /// Copies the file, if there is one, to another data directory.
    pub(super) async fn copy<E: Env>(&self, env: &E, from: &Path, to: &Path) -> io::Result<()> {
        match self.read(env, from).await? {
            Some(content) => self.write(env, to, &content).await,
            None => Ok(()),
        }
    }

    /// Replaces the file atomically: after a crash it has the old or the new content.
    pub(crate) async fn write<E: Env>(
        &self,
        env: &E,
        dir: &Path,
        content: &[u8],
    ) -> io::Result<()> {
        let temporary = dir.join(format!("{}.new", self.name));
        match env.remove(&temporary).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = env.open(&temporary, OpenMode::CreateNew).await?;
        file.write_at(0, self.encode(content)).await.0?;
        file.sync().await?;
        drop(file);
        env.rename(&temporary, &dir.join(self.name)).await?;
        env.sync_dir(dir).await
    }

    /// Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// When the file cannot be read or is damaged: the node must not start as if there were none.
    pub(crate) async fn read<E: Env>(&self, env: &E, dir: &Path) -> io::Result<Option<Vec<u8>>> {
        let path = dir.join(self.name);
        let damaged = |error| self.locate_error(dir, error);
        let file = match env.open(&path, OpenMode::Read).await {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let first = file.read_at(0, PAGE_BYTES).await?;
        let (len, _) = self.parse_header(&first).map_err(damaged)?;
        let whole = file.read_at(0, (HEADER_BYTES + len).next_multiple_of(PAGE_BYTES)).await?;
        self.decode_content(&whole).map(|content| Some(content.to_vec())).map_err(damaged)
    }

    /// Checks the bytes of a file and returns its content.
    pub fn decode_content<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], FileError> {
        let (len, sum) = self.parse_header(bytes)?;
        let truncated = || FileError::new(bytes.len(), FileErrorKind::CutOff);
        let page =
            bytes.get(..(HEADER_BYTES + len).next_multiple_of(PAGE_BYTES)).ok_or_else(truncated)?;
        let content = &page[HEADER_BYTES..HEADER_BYTES + len];
        match coronet_crc::crc32c(content) == sum {
            true => Ok(content),
            false => Err(FileError::new(HEADER_BYTES, FileErrorKind::Checksum)),
        }
    }

    /// Length and checksum of the content.
    fn parse_header(&self, bytes: &[u8]) -> Result<(usize, u32), FileError> {
        FileError::check_magic(bytes, self.magic, self.description)?;
        let mut reader = Reader::new(bytes.get(self.magic.len()..).unwrap_or_default());
        let (Some(len), Some(sum)) = (reader.u32(), reader.u32()) else {
            return Err(FileError::new(bytes.len(), FileErrorKind::CutOff));
        };
        match usize::try_from(len).ok().filter(|len| *len <= MAX_CONTENT_BYTES) {
            Some(len) => Ok((len, sum)),
            None => Err(FileError::new(8, FileErrorKind::Invalid("a length above 16 MiB"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn damage_is_reported_with_its_offset() {
        let file = CLUSTER_VIEW.encode(&[7; 5000]);
        assert_eq!(CLUSTER_VIEW.decode_content(&file), Ok(&[7; 5000][..]));
        let error = |bytes: &[u8]| CLUSTER_VIEW.decode_content(bytes).unwrap_err();
        assert_eq!(error(&file[..12]), FileError::new(12, FileErrorKind::CutOff));
        assert_eq!(error(&file[..PAGE_BYTES]), FileError::new(PAGE_BYTES, FileErrorKind::CutOff));
        let mut changed = file.to_vec();
        changed[HEADER_BYTES + 100] ^= 1;
        assert_eq!(error(&changed), FileError::new(HEADER_BYTES, FileErrorKind::Checksum));
        changed[11] = 0xff;
        assert_eq!(error(&changed).offset, 8);
        let mut other = file.to_vec();
        other[7] = b'X';
        assert_eq!(
            error(&other),
            FileError::new(0, FileErrorKind::WrongMagic(CLUSTER_VIEW.description))
        );
    }

    #[test]
    fn state_files_have_fixed_bytes() {
        for file in [CLUSTER_VIEW, TOPOLOGY_LOG, HORIZON] {
            let page = pin_bytes(&format!("file.{}", file.name), &file.encode(b"content"));
            assert_eq!(file.decode_content(&page), Ok(&b"content"[..]));
        }
        let horizon = Horizon { cycle: coronet_ring::Cycle(2), stable_point: coronet_ring::Hlc(3) };
        assert_eq!(decode_horizon(&pin_bytes("horizon", &encode_horizon(horizon))), Ok(horizon));
        let secret = MaskSecret { drawn_at: 2, bytes: [3; 16] };
        let page = pin_bytes("file.mask_secret", &MASK_SECRET.encode(&encode_mask_secret(secret)));
        assert_eq!(decode_mask_secret(&page), Ok(secret));
    }
}
