//! The destination of an export, which looks complete only if it is.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use tempfile::TempPath;

/// The closing brace or quote of the last record, and its line end.
const WITHHELD_BYTES: usize = 2;
/// A pipe takes a write of up to this size whole or not at all.
const ATOMIC_WRITE_BYTES: usize = 4096;

pub struct Output {
    file: File,
    /// For a regular file: its name while it is written, and afterwards.
    names: Option<(TempPath, PathBuf)>,
    pending: Vec<u8>,
    /// For each record in `pending`, the offset of its last [`WITHHELD_BYTES`].
    cuts: Vec<usize>,
}

impl Output {
    pub fn open(path: &Path) -> io::Result<Output> {
        let to_stream = |file| Output { file, names: None, pending: Vec::new(), cuts: Vec::new() };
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

    /// `write` appends one record, or the header.
    pub fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.pending);
        self.cuts.push(self.pending.len().saturating_sub(WITHHELD_BYTES));
    }

    /// Each write ends within a record, so that a reader notices if this process fails or is killed.
    pub fn flush(&mut self) -> io::Result<()> {
        let max_bytes = if self.names.is_some() { self.pending.len() } else { ATOMIC_WRITE_BYTES };
        let mut cuts = &self.cuts[..];
        let mut start = 0;
        while !cuts.is_empty() {
            let (near, far) = cuts.split_at(cuts.partition_point(|cut| cut - start <= max_bytes));
            // A row that lacks only its last cell would look complete, so stay far from the end.
            let end = near.last().copied().unwrap_or(start + max_bytes / 2);
            self.file.write_all(&self.pending[start..end])?;
            (start, cuts) = (end, far);
        }
        self.pending.drain(..start);
        self.cuts.clear();
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.file.write_all(&self.pending)?;
        let Some((temporary, path)) = self.names else { return Ok(()) };
        self.file.sync_all()?;
        temporary.persist(&path)?;
        path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    }
}
