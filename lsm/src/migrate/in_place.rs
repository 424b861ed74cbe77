//! Converts an engine inside its own directory, when a program opens it.
//!
//! The new SSTables get unused numbers, and the new manifest gets the highest number, so its first
//! record is the switch. Until then no live old file changes, and the next attempt starts anew.
//! Afterwards the old SSTables and WAL segments are orphans, which every opening removes.

use super::manifest::VERSION;
use super::wal::is_segment;
use super::{Converter, OldEngine, OldEntry};
use crate::env::{Env, File, OpenMode, PAGE_BYTES};
use crate::version::manifest::{LoadedManifest, load_manifest, parse_manifest_number};
use crate::version::parse_table_id;
use crate::version::quarantine::file_name;
use crate::{Error, Options, Result};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Loads the manifest of `dir`, after a conversion if release 57a38a05 wrote it.
pub(crate) async fn load_or_convert<E: Env>(
    env: &E,
    dir: &Path,
    options: &Options,
) -> Result<LoadedManifest> {
    match load_manifest(env, dir).await {
        Err(Error::UnknownVersion { path, found: VERSION, .. }) => {
            let number = parse_manifest_number(&path).unwrap_or_default();
            Box::pin(convert_in_place(env, dir, number, options)).await?;
            load_manifest(env, dir).await
        }
        loaded => loaded,
    }
}

/// `old_number`: that of the newest old manifest.
async fn convert_in_place<E: Env>(
    env: &E,
    dir: &Path,
    old_number: u64,
    options: &Options,
) -> Result<()> {
    check_is_outside_node(env, dir).await?;
    for path in list_files(env, dir).await?.iter().filter(|path| is_segment(path)) {
        // Waits for the last write of the old process.
        env.open(path, OpenMode::ReadWrite).await.map_err(|e| Error::io("open", path, &e))?;
    }
    // `load_manifest` has found the later manifests incomplete.
    let mut files = list_files(env, dir).await?;
    files.retain(|path| parse_manifest_number(path) <= Some(old_number));
    let old = OldEngine::open_files(env, dir, &files).await?;
    // Nothing is removed from a directory that lacks an SSTable of this manifest.
    old.measure(options, &mut Default::default()).await?;
    remove_attempt(&old, old_number).await?;
    match old.write_tables(dir, options, &mut SameValues).await {
        Ok((new, last_seq)) => new.finish(last_seq, old_number + 1).await,
        Err(error) => {
            // The old release may need the space. If this fails, the next attempt removes the rest.
            let _ = remove_attempt(&old, old_number).await;
            Err(error)
        }
    }
}

/// The node converts its engines together with their values and its other files. It could not
/// convert an engine that is no longer in the old format.
async fn check_is_outside_node<E: Env>(env: &E, dir: &Path) -> Result<()> {
    // `DIR/gen-N/core-N`: as written, and as the file system resolves `.` and symbolic links.
    let as_written = dir.ancestors().nth(2).map(Path::to_owned);
    for above in as_written.into_iter().chain([dir.join("../..")]) {
        let entries = match env.list(&above).await {
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                continue;
            }
            entries => entries.map_err(|e| Error::io("list", &above, &e))?,
        };
        let names = || entries.iter().map(|path| file_name(path));
        if names().any(|name| &*name == "node") && names().any(|name| name.starts_with("gen-")) {
            let message = "the engine belongs to a node of release 57a38a05 and is unchanged: \
                           start coronetd on the data directory, or open a copy outside of it";
            let error = std::io::Error::new(ErrorKind::Unsupported, message);
            return Err(Error::io("convert", dir, &error));
        }
    }
    Ok(())
}

/// Removes the files of an unfinished conversion, and old orphans whose numbers it needs.
async fn remove_attempt<E: Env>(old: &OldEngine<E>, old_number: u64) -> Result<()> {
    let OldEngine { env, dir, manifest, .. } = old;
    let files = list_files(env, dir).await?;
    let first_table = manifest.find_unused_table_number();
    let is_manifest = |path: &Path| parse_manifest_number(path) > Some(old_number);
    let is_table = |path: &Path| parse_table_id(path).is_some_and(|id| id.0 >= first_table);
    // A late write can complete the manifest of a killed process, so it goes before its tables.
    for is_removed in [&is_manifest as &dyn Fn(&Path) -> bool, &is_table] {
        for path in files.iter().filter(|path| is_removed(path)) {
            env.remove(path).await.map_err(|e| Error::io("remove", path, &e))?;
        }
        env.sync_dir(dir).await.map_err(|e| Error::io("sync", dir, &e))?;
    }
    Ok(())
}

/// The WAL segments of 57a38a05 among `files`. They are obsolete once a current manifest is durable.
pub(crate) async fn find_old_segments<E: Env>(
    env: &E,
    files: &[PathBuf],
    loaded: &LoadedManifest,
) -> Result<Vec<PathBuf>> {
    let mut segments = Vec::new();
    for path in files.iter().filter(|path| is_segment(path)) {
        // A program may keep a `1.log` of its own in the directory.
        if !Box::pin(starts_like_segment(env, path)).await {
            continue;
        }
        if loaded.number == 0 {
            return Err(Error::corruption(path, 0, "no manifest in this directory is readable"));
        }
        segments.push(path.clone());
    }
    Ok(segments)
}

/// A spare segment starts with a page of zeros.
async fn starts_like_segment<E: Env>(env: &E, path: &Path) -> bool {
    let Ok(file) = env.open(path, OpenMode::Read).await else { return false };
    let page = file.read_at(0, PAGE_BYTES).await;
    page.is_ok_and(|page| page.starts_with(b"CRNTLOG\0") || page[..] == [0; PAGE_BYTES])
}

async fn list_files<E: Env>(env: &E, dir: &Path) -> Result<Vec<PathBuf>> {
    env.list(dir).await.map_err(|e| Error::io("list", dir, &e))
}

struct SameValues;

impl Converter for SameValues {
    fn convert_value(
        &mut self,
        entry: OldEntry<'_>,
        into: &mut Vec<u8>,
    ) -> std::result::Result<(), String> {
        into.extend_from_slice(entry.value);
        Ok(())
    }

    fn record_progress(&mut self, _: u64) {}
}
