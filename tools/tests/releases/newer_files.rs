//! `coronet datadir verify` on a data directory in which a newer release has written one file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

const SAMPLE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../server/tests/releases/4d45d51d/stored/node");
const NEWER_VERSION: u8 = 99;

fn list_files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| list_files(&entry.unwrap().path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

fn raise_header_version(bytes: &mut [u8]) {
    bytes[8] = NEWER_VERSION;
}

fn raise_footer_version(bytes: &mut [u8]) {
    let offset = bytes.len() - 4096;
    let footer = &mut bytes[offset..];
    footer[8] = NEWER_VERSION;
    let covered = [&footer[16..24], &(offset as u64).to_le_bytes(), &footer[..12], &footer[16..]];
    let checksum = crc32c::crc32c(&covered.concat());
    footer[12..16].copy_from_slice(&checksum.to_le_bytes());
}

fn raise_content_version(bytes: &mut [u8]) {
    bytes[16] = NEWER_VERSION;
    let len = u32::from_le_bytes(bytes[8..12].try_into().unwrap()) as usize;
    let (payload, check) = bytes[16..16 + len].split_last_chunk_mut().unwrap();
    *check = xxhash_rust::xxh3::xxh3_64(payload).to_le_bytes();
    let checksum = crc32c::crc32c(&bytes[16..16 + len]);
    bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
}

#[test]
fn newer_file_is_unchecked_and_nothing_is_called_damaged_or_unused() {
    for (name, raise_version) in [
        (".sst", raise_footer_version as fn(&mut [u8])),
        (".blob", raise_header_version),
        (".wal", raise_header_version),
        ("MANIFEST", raise_header_version),
        ("node", raise_header_version),
        ("cluster", raise_content_version),
    ] {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("copy");
        assert!(Command::new("cp").args(["-r", SAMPLE]).arg(&dir).status().unwrap().success());
        let has_name = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().contains(name);
        let path = list_files(&dir).into_iter().filter(has_name).min().expect(name);
        let mut bytes = fs::read(&path).unwrap();
        raise_version(&mut bytes);
        fs::write(&path, bytes).unwrap();

        let mut verify = Command::new(env!("CARGO_BIN_EXE_coronet"));
        let output = verify.args(["datadir", "verify", "--json"]).arg(&dir).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.code() == Some(8) && text.contains("a newer release"), "{text}");
        let summary: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
        assert_eq!(summary["totals"]["unchecked"], 1, "{text}");
        for verdict in ["damaged", "missing", "unknown", "unused"] {
            assert_eq!(summary["totals"][verdict], 0, "{text}");
        }
    }
}
