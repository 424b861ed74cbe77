//! Verifies whole data directories.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use coronet_lsm::inspect::{EngineFile, Finding};
use coronet_server::data_dir::migrate::Converted;
use coronet_server::data_dir::{FORMER_CLUSTER_PREFIX, Identity, core_dir, generation_dir};
use coronet_server::inspect::{Content, FileKind};

use super::VerifyArgs;
use super::dump::{check_conversion_record, read_content};
use super::engine::verify_engine;
use super::report::{Report, list_entries};
use crate::common::exit::{CliError, Exit};

pub fn verify_directories(args: &VerifyArgs) -> Result<Exit, CliError> {
    let mut exit = Exit::Ok;
    let mut out = Report::new(args.json);
    for dir in args.dirs.iter().map(PathBuf::from) {
        let _lock = lock_data_dir(&dir)?;
        let paths = list_entries(&dir)
            .map_err(|error| CliError::local(format!("cannot read {}", dir.display()), &error))?;
        let has_engine_files = paths.iter().any(|path| EngineFile::of(path).is_some());
        if has_engine_files && !dir.join(FileKind::Identity.name()).exists() {
            verify_engine(&dir, &mut out);
        } else {
            verify_datadir(&dir, &paths, &mut out);
        }
        if out.finish_dir(&dir) != Exit::Ok {
            exit = Exit::Data;
        }
    }
    out.into_output().finish()?;
    Ok(exit)
}

/// Prevents a node from starting on the directory while it is read. Fails if one is running.
fn lock_data_dir(dir: &Path) -> Result<Option<File>, CliError> {
    // A copy may have no lock file, or one that this user cannot open.
    let Ok(file) = File::open(dir.join(LOCK_FILE)) else { return Ok(None) };
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(CliError::new(
            Exit::Failed,
            format!(
                "{}: in use by a node; stop it, verify a checkpoint of it instead (`coronet \
                 checkpoint`), or let the node check its SSTables (`coronet scrub --now`)",
                dir.display()
            ),
        )),
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(file)),
    }
}

/// Lock file that a running node holds.
const LOCK_FILE: &str = "LOCK";

fn verify_datadir(dir: &Path, paths: &[PathBuf], out: &mut Report) {
    let node = dir.join(FileKind::Identity.name());
    for kind in FileKind::ALL {
        let path = dir.join(kind.name());
        if let Some(version) = find_other_version(&path, kind) {
            return out.add_unchecked(&path, &version);
        }
    }
    let mut generations = Vec::new();
    let mut identity = None;
    for path in paths {
        let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
        match (path.is_dir(), name) {
            (true, "checkpoints") => verify_checkpoints(path, out),
            // `mkfs` creates this directory at the root of a file system.
            (true, "lost+found") => {}
            (true, _) if name.starts_with("gen-") => generations.push(path),
            (false, LOCK_FILE) => out.add_file(path, 0, "lock of a running node", &[]),
            (false, _) if name.starts_with(FORMER_CLUSTER_PREFIX) => {
                out.add_file(path, 0, "mark of a former member", &[]);
            }
            (false, ".direct-io-probe") => {
                out.add_unused(path, "left over from a start-up check");
            }
            (false, Converted::FILE_NAME) => verify_conversion_record(path, out),
            (false, _) => match FileKind::from_path(path) {
                kind if name.ends_with(".new")
                    && (kind.is_some() || Converted::is_named_by(path)) =>
                {
                    out.add_unused(
                        path,
                        "left over from an interrupted replacement of the file without `.new`",
                    );
                }
                Some(kind) => identity = verify_metadata_file(path, kind, out).or(identity),
                None => out.add_unknown(path),
            },
            (true, _) => out.add_unknown(path),
        }
    }
    if !paths.contains(&node) {
        out.add_missing(
            &node,
            "is missing: not a data directory, or an incomplete one; check the path",
        );
    }
    verify_generations(dir, &generations, identity.as_ref(), out);
}

/// Describes the version of a small file that another release wrote. This release does not know
/// which files belong in such a directory.
fn find_other_version(path: &Path, kind: FileKind) -> Option<Finding> {
    let error = kind.read(&std::fs::read(path).ok()?).err()?;
    error.kind.is_other_release().then(|| Finding::new(error.offset, error.to_string()))
}

fn verify_conversion_record(path: &Path, out: &mut Report) {
    match std::fs::read(path) {
        Ok(bytes)
            if let Err(error) = Converted::parse(&bytes)
                && error.kind.is_other_release() =>
        {
            out.add_unchecked_file(path, &Finding::new(error.offset, error.to_string()));
        }
        Ok(bytes) => out.add_file(
            path,
            bytes.len(),
            Converted::DESCRIPTION,
            &check_conversion_record(&bytes),
        ),
        Err(error) => out.add_unreadable(path, &error),
    }
}

/// Returns the identity if the file contains it.
fn verify_metadata_file(path: &Path, kind: FileKind, out: &mut Report) -> Option<Identity> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) => {
            out.add_unreadable(path, &error);
            return None;
        }
    };
    let content = read_content(kind, &bytes);
    let findings: Vec<_> = content.as_ref().err().cloned().into_iter().collect();
    out.add_file(path, bytes.len(), kind.description(), &findings);
    match content {
        Ok(Content::Identity(identity)) => Some(identity),
        _ => None,
    }
}

/// Verifies the engines of the generation that the identity names, or of all if there is no
/// identity.
fn verify_generations(
    dir: &Path,
    generations: &[&PathBuf],
    identity: Option<&Identity>,
    out: &mut Report,
) {
    let Some(identity) = identity else {
        for generation in generations {
            verify_cores(generation, &[], out);
        }
        return;
    };
    let current = generation_dir(dir, identity.generation);
    for other in generations.iter().filter(|path| **path != &current) {
        out.add_unused(other, "a generation of engines that is not in use");
    }
    let cores: Vec<PathBuf> =
        (0..identity.cores).map(|core| core_dir(dir, identity.generation, core)).collect();
    if current.is_dir() {
        verify_cores(&current, &cores, out);
    } else {
        out.add_missing(
            &current,
            "is missing: the engines of the current generation; see docs/operating/DAMAGE.md",
        );
    }
}

/// Verifies the engines of a generation. `expected` lists their directories; if empty, any are
/// allowed.
fn verify_cores(generation: &Path, expected: &[PathBuf], out: &mut Report) {
    let found = match list_entries(generation) {
        Ok(found) => found,
        Err(error) => return out.add_unreadable(generation, &error),
    };
    for path in &found {
        let is_core = path.is_dir() && (expected.is_empty() || expected.contains(path));
        match path.extension().and_then(OsStr::to_str) {
            Some("partial") => out.add_unused(path, "left over from an interrupted checkpoint"),
            _ if is_core => verify_engine(path, out),
            _ => out.add_unknown(path),
        }
    }
    for core in expected.iter().filter(|core| !found.contains(core)) {
        out.add_missing(
            core,
            "is missing: the engine of a data core; see docs/operating/DAMAGE.md",
        );
    }
}

fn verify_checkpoints(dir: &Path, out: &mut Report) {
    let found = match list_entries(dir) {
        Ok(found) => found,
        Err(error) => return out.add_unreadable(dir, &error),
    };
    for path in found {
        match list_entries(&path) {
            Ok(paths) => verify_datadir(&path, &paths, out),
            Err(_) if path.is_file() => out.add_unknown(&path),
            Err(error) => out.add_unreadable(&path, &error),
        }
    }
}
