//! The file `converted`: the directory comes from release 57a38a05. Checkpoints get a copy.
//! A node that joins a cluster with clients of that release writes the file, too.

use std::io;
use std::path::Path;

use coronet_lsm::env::Env;

use super::MigrationError;
use crate::data_dir::{DataDirError, FileError, FileErrorKind};
use crate::node::state_file::{HEADER_BYTES, StateFile};

pub(crate) const CONVERTED: StateFile =
    StateFile { name: "converted", magic: b"CORONETV", description: "a conversion record" };

/// What a directory that was converted from release 57a38a05 retains of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Converted {
    /// Authenticates causal contexts while the node is standalone, in place of
    /// `cluster.context_secret`.
    pub context_secret: u64,
}

impl Converted {
    pub const FILE_NAME: &str = CONVERTED.name;
    pub const DESCRIPTION: &str = "conversion record";
    pub const MAGIC: &[u8; 8] = CONVERTED.magic;
    pub const VERSION: u8 = 1;

    /// Whether `path` names the record, or the temporary file that was about to replace it.
    pub fn is_named_by(path: &Path) -> bool {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.strip_suffix(".new").unwrap_or(name) == Self::FILE_NAME
    }

    /// Decodes the whole file.
    pub fn parse(bytes: &[u8]) -> Result<Self, FileError> {
        Self::decode(CONVERTED.decode_content(bytes)?)
    }

    /// Decodes the content of the file: version u8, secret u64.
    pub(crate) fn decode(content: &[u8]) -> Result<Self, FileError> {
        let error = |kind| FileError::new(HEADER_BYTES, kind);
        let (&found, secret) = content.split_first().ok_or(error(FileErrorKind::CutOff))?;
        if found != Self::VERSION {
            let supported = Self::VERSION.into();
            return Err(error(FileErrorKind::Version { found: found.into(), supported }));
        }
        let secret = secret.try_into().map_err(|_| error(FileErrorKind::CutOff))?;
        Ok(Converted { context_secret: u64::from_le_bytes(secret) })
    }

    pub(super) async fn read<E: Env>(env: &E, dir: &Path) -> Result<Option<Self>, MigrationError> {
        let content = CONVERTED.read(env, dir).await.map_err(MigrationError::Record)?;
        content.as_deref().map(Self::decode).transpose().map_err(|error| {
            let path = dir.join(CONVERTED.name);
            MigrationError::Record(io::Error::other(format!("{}: {error}", path.display())))
        })
    }

    pub(crate) async fn write<E: Env>(self, env: &E, dir: &Path) -> Result<(), DataDirError> {
        let content = [&[Self::VERSION][..], &self.context_secret.to_le_bytes()].concat();
        let written = CONVERTED.write(env, dir, &content).await;
        written.map_err(|error| DataDirError::io("write", &dir.join(CONVERTED.name), &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_a_newer_release_is_reported_with_its_version() {
        let what = FileErrorKind::Version { found: 9, supported: 1 };
        assert_eq!(Converted::parse(&CONVERTED.encode(&[9])), Err(FileError::new(16, what)));
    }
}
