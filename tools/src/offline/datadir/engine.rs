//! Verifies the files of one engine, and compares them with its manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use coronet_lsm::env::PAGE_BYTES;
use coronet_lsm::inspect::{
    BlobHandle, EngineFile, Finding, ManifestItem, ManifestReport, WalContent, WalReport,
    build_blob_path, check_blob_file, check_file_version, check_manifest, check_manifest_version,
    check_segment_contents, check_segment_order, check_table,
};
use coronet_lsm::{KeyspaceId, Seq, TableId, TableUid};
use coronet_text::format_count;

use super::report::{Report, list_entries};

/// The files of an engine, by their names.
#[derive(Default)]
struct Files {
    /// Numbers and paths of the manifests, newest first.
    manifests: Vec<(u64, PathBuf)>,
    segments: Vec<PathBuf>,
    tables: BTreeMap<TableId, PathBuf>,
    blobs: BTreeMap<TableUid, PathBuf>,
}

/// The last flushed record of each keyspace that exists.
type Flushed = BTreeMap<KeyspaceId, Seq>;

struct Segment {
    path: PathBuf,
    bytes: usize,
    report: WalReport,
}

pub fn verify_engine(dir: &Path, out: &mut Report) {
    if let Some((manifest, version)) = find_other_version(dir) {
        return out.add_unchecked(&manifest, &version);
    }
    let files = match list_files(dir, out) {
        Ok(files) => files,
        Err(error) => return out.add_unreadable(dir, &error),
    };
    let (flushed, manifest) = verify_manifests(dir, &files, out).unzip();
    let anchors = verify_wal(&files.segments, manifest.as_ref(), &flushed.unwrap_or_default(), out);
    verify_tables(dir, files.tables, manifest.as_ref(), out);
    verify_blob_files(dir, &files.blobs, manifest.as_ref(), &anchors, out);
}

/// Finds a manifest that another release wrote. This release does not know which files belong to
/// such an engine.
fn find_other_version(dir: &Path) -> Option<(PathBuf, Finding)> {
    let paths = list_entries(dir).ok()?.into_iter();
    paths.filter(|path| matches!(EngineFile::of(path), Some(EngineFile::Manifest(_)))).find_map(
        |path| {
            let version = check_manifest_version(&std::fs::read(&path).ok()?)?;
            Some((path, version))
        },
    )
}

/// Returns the bytes of a file that this release can judge, and reports any other.
fn read_file(path: &Path, out: &mut Report) -> Option<Vec<u8>> {
    let bytes = std::fs::read(path).inspect_err(|error| out.add_unreadable(path, error)).ok()?;
    if let Some(version) = check_file_version(&bytes) {
        out.add_unchecked_file(path, &version);
        return None;
    }
    Some(bytes)
}

fn list_files(dir: &Path, out: &mut Report) -> std::io::Result<Files> {
    let mut files = Files::default();
    for path in list_entries(dir)? {
        match EngineFile::of(&path).filter(|_| path.is_file()) {
            Some(EngineFile::Manifest(number)) => files.manifests.push((number, path)),
            Some(EngineFile::WalSegment(_)) => files.segments.push(path),
            Some(EngineFile::Table(id)) => drop(files.tables.insert(id, path)),
            Some(EngineFile::Blob(uid)) => drop(files.blobs.insert(uid, path)),
            Some(EngineFile::DamagedTable) => {
                out.add_unused(&path, "a damaged SSTable that no engine reads");
            }
            None if is_summary_file(&path) => {
                out.add_unused(
                    &path,
                    "summaries of an SSTable, which a node checks and can do without",
                );
            }
            None => out.add_unknown(&path),
        }
    }
    files.manifests.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
    Ok(files)
}

fn is_summary_file(path: &Path) -> bool {
    let table = EngineFile::of(&path.with_extension("sst"));
    path.extension().is_some_and(|it| it == "sum") && matches!(table, Some(EngineFile::Table(_)))
}

/// Verifies all manifests and returns the one that an engine would open. Returns none if that one
/// may be damaged or unreadable: it could then omit files that are in use.
fn verify_manifests(
    dir: &Path,
    files: &Files,
    out: &mut Report,
) -> Option<(Flushed, ManifestReport)> {
    let mut reports = Vec::new();
    for (number, path) in &files.manifests {
        match std::fs::read(path) {
            Ok(bytes) => {
                let mut flushed = Flushed::new();
                let report = check_manifest(&bytes, Some(*number), |item| match item {
                    ManifestItem::Flushed { keyspace, through } => {
                        flushed.insert(keyspace, through);
                    }
                    ManifestItem::Dropped { keyspace } => {
                        flushed.remove(&keyspace);
                    }
                    _ => {}
                });
                reports.push((path, bytes.len(), flushed, report));
            }
            Err(error) => out.add_unreadable(path, &error),
        }
    }
    let valid = reports.iter().position(|(.., report)| !report.is_unfinished);
    let is_reliable = reports.len() == files.manifests.len()
        && valid.is_some_and(|valid| reports[valid].3.findings.is_empty());
    let is_new_engine = files.tables.is_empty() && files.segments.is_empty();
    for (i, (path, bytes, _, report)) in reports.iter_mut().enumerate() {
        let is_leftover = report.is_unfinished && (is_new_engine || valid.is_some());
        if is_leftover || valid.is_some_and(|valid| i > valid) {
            out.add_unused(path, "a manifest of an interrupted start");
            continue;
        }
        if report.quarantined_ranges > 0 {
            let ranges = report.quarantined_ranges;
            let what = format!(
                "{ranges} key ranges are quarantined (`coronet manifest dump` lists them); reads of \
                 them fail on this node; see docs/operating/DAMAGE.md"
            );
            report.findings.push(Finding::new(report.end, what));
        }
        let what = format!("manifest with {} SSTables", report.live.len());
        out.add_file(path, *bytes, &what, &report.findings);
    }
    if reports.is_empty() {
        out.add_missing(
            dir,
            "has no manifest: the engine's files are lost or were never created; see \
             docs/operating/DAMAGE.md",
        );
    }
    let (.., flushed, report) = reports.into_iter().nth(valid?)?;
    is_reliable.then_some((flushed, report))
}

/// Verifies the WAL segments, and the order of those that recovery would replay. Returns the blob
/// files that the replay needs.
fn verify_wal(
    paths: &[PathBuf],
    manifest: Option<&ManifestReport>,
    flushed: &Flushed,
    out: &mut Report,
) -> BTreeSet<TableUid> {
    let mut anchors = BTreeSet::new();
    let mut live = Vec::new();
    let mut has_read_all = true;
    for path in paths {
        let Some(bytes) = read_file(path, out) else {
            has_read_all = false;
            continue;
        };
        let report = check_segment_contents(&bytes, |content| {
            if let WalContent::Patch { keyspace, seq, patch, .. } = content
                && flushed.get(&keyspace).is_some_and(|through| seq > *through)
            {
                anchors.extend(BlobHandle::of_patch(patch).map(|handle| handle.uid));
            }
        });
        let floor = manifest.map_or(0, |manifest| manifest.wal_floor);
        let is_in_use = report.uid.is_some() && report.generation >= floor;
        // An unused segment, or one whose creation a crash interrupted.
        let is_blank = has_only_zeros(&bytes);
        if is_in_use {
            live.push(Segment { path: path.clone(), bytes: bytes.len(), report });
        } else if is_blank || report.uid.is_some() {
            // Recovery ignores the old records of a free segment.
            out.add_file(path, bytes.len(), "WAL segment without data", &[]);
        } else {
            out.add_file(path, bytes.len(), "", &report.findings);
        }
    }
    live.sort_by_key(|segment| segment.report.generation);
    // An unread segment would look like a gap.
    if let Some(manifest) = manifest.filter(|_| has_read_all) {
        add_order_findings(&mut live, manifest.wal_floor);
    }
    for Segment { path, bytes, report } in live {
        let what = format!(
            "WAL segment of generation {}, {}",
            report.generation,
            format_count(report.records, "record")
        );
        out.add_file(&path, bytes, &what, &report.findings);
    }
    anchors
}

pub(super) fn has_only_zeros(bytes: &[u8]) -> bool {
    bytes.chunks(PAGE_BYTES).all(|page| [0; PAGE_BYTES].starts_with(page))
}

/// Adds gaps between the segments to their findings.
fn add_order_findings(segments: &mut [Segment], floor: u64) {
    let reports: Vec<WalReport> = segments.iter().map(|segment| segment.report.clone()).collect();
    for (i, finding) in check_segment_order(&reports, floor) {
        let findings = &mut segments[i].report.findings;
        // The damage that cut a segment short is already reported at this offset.
        if findings.iter().all(|known| known.offset != finding.offset) {
            findings.push(finding);
        }
    }
}

/// Verifies the SSTables that the manifest names, or all if there is no manifest.
fn verify_tables(
    dir: &Path,
    tables: BTreeMap<TableId, PathBuf>,
    manifest: Option<&ManifestReport>,
    out: &mut Report,
) {
    let live: Option<BTreeMap<TableId, TableUid>> =
        manifest.map(|manifest| manifest.live.iter().copied().collect());
    for (id, _) in live.iter().flatten().filter(|(id, _)| !tables.contains_key(*id)) {
        let path = dir.join(format!("{:06}.sst", id.0));
        out.add_missing(
            &path,
            "is missing, but listed in the manifest: see docs/operating/DAMAGE.md",
        );
    }
    for (id, path) in &tables {
        let uid = live.as_ref().and_then(|live| live.get(id).copied());
        if live.is_some() && uid.is_none() {
            out.add_unused(path, "an SSTable that is not in the manifest");
        } else {
            verify_table(path, uid, out);
        }
    }
}

/// `uid` is the SSTable's identity according to the manifest.
fn verify_table(path: &Path, uid: Option<TableUid>, out: &mut Report) {
    let Some(bytes) = read_file(path, out) else { return };
    let mut report = check_table(&bytes, |_, _| {});
    if let Some(expected) = uid
        && let Some(info) = &report.info
        && info.uid != expected
    {
        let found = info.uid.0;
        let expected = expected.0;
        let what = format!(
            "is SSTable {found:016x}, the manifest lists {expected:016x} under this name: \
             see docs/operating/DAMAGE.md"
        );
        report.findings.push(Finding::new(0, what));
    }
    let entries: u64 = report.blocks.iter().map(|block| block.entries).sum();
    let what = format!(
        "SSTable of {} in {}",
        format_count(entries, "entry"),
        format_count(report.blocks.len(), "block")
    );
    out.add_file(path, bytes.len(), &what, &report.findings);
}

/// Verifies the blob files that the manifest or the WAL names, or all if there is no manifest.
fn verify_blob_files(
    dir: &Path,
    files: &BTreeMap<TableUid, PathBuf>,
    manifest: Option<&ManifestReport>,
    anchors: &BTreeSet<TableUid>,
    out: &mut Report,
) {
    let live = manifest.map(|manifest| &manifest.blob_files);
    let unlisted = anchors.iter().filter(|uid| live.is_some_and(|live| !live.contains_key(uid)));
    for uid in unlisted.filter(|uid| !files.contains_key(uid)) {
        let what = "is missing, but needed by the WAL: see docs/operating/DAMAGE.md";
        out.add_missing(&build_blob_path(dir, *uid), what);
    }
    for (uid, _) in live.into_iter().flatten().filter(|(uid, _)| !files.contains_key(*uid)) {
        out.add_missing(
            &build_blob_path(dir, *uid),
            "is missing, but listed in the manifest: see docs/operating/DAMAGE.md",
        );
    }
    for (uid, path) in files {
        match live.map(|live| live.get(uid).copied()) {
            Some(None) if !anchors.contains(uid) => {
                out.add_unused(path, "a blob file that is not in the manifest")
            }
            piece_bytes => verify_blob_file(path, *uid, piece_bytes.flatten(), out),
        }
    }
}

/// `piece_bytes` is the size of all pieces according to the manifest.
fn verify_blob_file(path: &Path, uid: TableUid, piece_bytes: Option<u64>, out: &mut Report) {
    let Some(bytes) = read_file(path, out) else { return };
    let mut report = check_blob_file(&bytes, |_, _| {});
    let is_complete = piece_bytes.is_none_or(|bytes| bytes == report.piece_bytes);
    if report.findings.is_empty() && (report.uid != Some(uid) || !is_complete) {
        report.findings.push(Finding::new(
            0,
            "is truncated, or has the name of another blob file: see docs/operating/DAMAGE.md",
        ));
    }
    let what = format!("blob file of {}", format_count(report.pieces, "piece"));
    out.add_file(path, bytes.len(), &what, &report.findings);
}
