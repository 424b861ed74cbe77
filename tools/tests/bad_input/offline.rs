//! `coronet sst`, `wal` and `manifest` on valid and damaged files.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

fn run_coronet(args: &[&str], file: &Path) -> Output {
    Command::new(env!("CARGO_BIN_EXE_coronet")).args(args).arg(file).output().unwrap()
}

fn locate_golden_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../lsm/tests/golden/current").join(name)
}

/// Copies a golden file and applies `change`.
fn write_modified_copy(dir: &Path, name: &str, change: impl FnOnce(&mut Vec<u8>)) -> PathBuf {
    let mut bytes = std::fs::read(locate_golden_file(name)).unwrap();
    change(&mut bytes);
    let path = dir.join(name);
    std::fs::write(&path, bytes).unwrap();
    path
}

fn parse_lines(output: &Output) -> Vec<serde_json::Value> {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

const COMMANDS: [(&[&str], &str); 5] = [
    (&["sst", "dump"], "000001.sst"),
    (&["sst", "verify"], "000001.sst"),
    (&["sst", "stats"], "000001.sst"),
    (&["wal", "dump"], "000006.wal"),
    (&["manifest", "dump"], "MANIFEST-000001"),
];

#[test]
fn valid_files_are_printed_as_text_and_json() {
    for (args, name) in COMMANDS {
        let text = run_coronet(args, &locate_golden_file(name));
        assert_eq!(text.status.code(), Some(0), "{args:?}: {text:?}");
        assert!(!text.stdout.is_empty(), "{args:?}: {text:?}");
        assert!(text.stderr.is_empty(), "{args:?}: {text:?}");
        let json = run_coronet(&[args, &["--json"]].concat(), &locate_golden_file(name));
        assert_eq!(json.status.code(), Some(0));
        assert!(!parse_lines(&json).is_empty());
    }
    let stats =
        &parse_lines(&run_coronet(&["sst", "stats", "--json"], &locate_golden_file("000001.sst")))
            [0];
    let dump =
        parse_lines(&run_coronet(&["sst", "dump", "--json"], &locate_golden_file("000001.sst")));
    assert_eq!(stats["entries"], dump.len());
    assert!(dump.iter().any(|e| e["kind"] == "delete"));
    assert_eq!(stats["blocks_lz4"], 2);
    assert_eq!(dump[0]["key"]["value"], stats["smallest"]["value"]);
}

#[test]
fn damage_is_reported_with_file_and_offset() {
    let dir = tempfile::tempdir().unwrap();
    for (args, name) in COMMANDS {
        for (what, change) in [
            ("cut", (|bytes: &mut Vec<u8>| bytes.truncate(3000)) as fn(&mut Vec<u8>)),
            ("flip", |bytes| bytes[40] ^= 1),
            ("empty", |bytes| bytes.clear()),
        ] {
            let path = write_modified_copy(dir.path(), name, change);
            let output = run_coronet(args, &path);
            assert_eq!(output.status.code(), Some(8), "{args:?} {what}: {output:?}");
            let stderr = String::from_utf8(output.stderr).unwrap();
            let location = format!("{} at offset ", path.display());
            assert!(stderr.contains(&location), "{args:?} {what}: {stderr}");
        }
        assert_eq!(run_coronet(args, Path::new("/nowhere/at.all")).status.code(), Some(8));
    }
    let path = write_modified_copy(dir.path(), "000001.sst", |bytes| bytes[40] ^= 1);
    let found = parse_lines(&run_coronet(&["sst", "verify", "--json"], &path));
    assert_eq!(found[0]["offset"], 0);
    assert_eq!(found[0]["damage"], "block checksum mismatch (see docs/operating/DAMAGE.md)");
}

/// Encodes a manifest record; the format is described under "Manifest" in
/// `docs/internals/FORMATS.md`.
fn encode_manifest_record(uid: &[u8], index: u64, edit: &[u8]) -> Vec<u8> {
    let rest =
        [b"CRME", &(edit.len() as u64).to_le_bytes()[..], uid, &index.to_le_bytes(), edit].concat();
    let mut page = [&crc32c::crc32c(&rest).to_le_bytes()[..], &rest].concat();
    page.resize(4096, 0);
    page
}

#[test]
fn manifest_dump_shows_accepted_losses() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("MANIFEST-000001");
    let mut bytes = std::fs::read(locate_golden_file("MANIFEST-000001")).unwrap();
    std::fs::write(&path, &bytes).unwrap();
    let before = parse_lines(&run_coronet(&["manifest", "dump", "--json"], &path));
    let first = before.iter().find(|item| item["added"] == 1).unwrap();
    let read_number = |field: &str| before.last().unwrap()[field].as_u64().unwrap();
    let table = first["added"].as_u64().unwrap();
    // The two empty keys of the first item select the whole keyspace.
    let mut edit = [&[5][..], &[0; 8], &[13]].concat();
    edit.extend([table, 8192].map(u64::to_le_bytes).concat());
    edit.push(12);
    edit.extend([99_u64, 400, 200].map(u64::to_le_bytes).concat());
    let uid = bytes[16..24].to_vec();
    bytes.truncate(read_number("end") as usize);
    bytes.extend(encode_manifest_record(&uid, read_number("records"), &edit));
    std::fs::write(&path, &bytes).unwrap();
    let output = run_coronet(&["manifest", "dump", "--json"], &path);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let items = parse_lines(&output);
    assert!(items.iter().any(|item| item["loss_accepted_in"] == 0), "{items:?}");
    let accepted = items.iter().find(|item| !item["accepted_loss_of"].is_null()).unwrap();
    assert_eq!(accepted["accepted_loss_of"], table);
    assert_eq!(accepted["offset"], 8192);
    let text = String::from_utf8(run_coronet(&["manifest", "dump"], &path).stdout).unwrap();
    assert!(text.contains("block at 8192 of SSTable"), "{text}");
    assert!(text.contains("loss accepted"), "{text}");
}
