//! Replaces files that a running node may read at any moment.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use tempfile::NamedTempFile;

use crate::common::exit::CliError;

pub const SECRET_MODE: u32 = 0o600;
pub const PUBLIC_MODE: u32 = 0o644;

/// The replacement is atomic. An existing file retains its owner and mode; a new one gets `mode`.
pub fn replace_file(
    path: &Path,
    content: &(impl AsRef<[u8]> + ?Sized),
    mode: u32,
) -> Result<(), CliError> {
    write_and_rename(path, content.as_ref(), mode)
        .map_err(|error| CliError::local(format!("cannot write {}", path.display()), &error))
}

fn write_and_rename(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    // Replaces the target of a symbolic link, not the link.
    let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
    let dir = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    let mut file = NamedTempFile::new_in(dir)?;
    let existing = fs::metadata(&path).ok();
    if let Some(existing) = &existing {
        fchown(&file, Some(existing.uid()), Some(existing.gid()))?;
    }
    let mode = existing.map_or(mode, |existing| existing.mode());
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    fs::File::open(dir)?.sync_all()
}
