//! The destination of an export, which looks complete only if it is.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use tempfile::TempPath;

/// The closing brace or quote of the last record, and its line end.
const WITHHELD_BYTES: usize = 2;

pub struct Output {
    file: File,
    /// For a regular file: its name while it is written, and afterwards.
    names: Option<(TempPath, PathBuf)>,
    pending: Vec<u8>,
}

impl Output {
    pub fn open(path: &Path) -> io::Result<Output> {
        let to_stream = |file| Output { file, names: None, pending: Vec::new() };
        if path.as_os_str() == "-" || path == Path::new("/dev/stdout") {
            return Ok(to_stream(io::stdout().as_fd().try_clone_to_owned()?.into()));
        }
        let existing = fs::metadata(path).ok();
        if existing.as_ref().is_some_and(|it| !it.is_file()) || path.starts_with("/dev/fd") {
            return File::options().append(true).open(path).map(to_stream);
        }
        // Replaces the target of a symbolic link, not the link.
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
        let dir = fs::canonicalize(path.parent().ok_or(io::ErrorKind::IsADirectory)?)?;
        let temporary =
            tempfile::Builder::new().prefix("export-").suffix(".partial").tempfile_in(dir);
        let (file, temporary) = temporary?.into_parts();
        if let Some(existing) = existing {
            file.set_permissions(existing.permissions())?;
        }
        Ok(Output { names: Some((temporary, path)), ..to_stream(file) })
    }

    pub fn is_terminal(&self) -> bool {
        io::IsTerminal::is_terminal(&self.file)
    }

    /// Takes whole records.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.pending
    }

    /// Leaves the last record open, so that a reader notices if this process fails or is killed.
    pub fn flush(&mut self) -> io::Result<()> {
        let end = self.pending.len().saturating_sub(WITHHELD_BYTES);
        self.file.write_all(self.pending.drain(..end).as_slice())
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.file.write_all(&self.pending)?;
        let Some((temporary, path)) = self.names else { return Ok(()) };
        self.file.sync_all()?;
        temporary.persist(&path)?;
        path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    }
}
