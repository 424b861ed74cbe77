//! Acknowledged writes survive `kill -9`.
//!
//! `coronet load` records acknowledged keys in a journal while the server is killed at a random
//! point. After a restart `coronet verify` compares the value of each key in the journal with its
//! file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use crate::support::{Random, Server, build_command, run_coronet};
use crate::{expect_exit, verify_journal};

const KILL_ROUNDS: usize = 20;
const TREE_FILES: u64 = 250;

/// Creates files of 0 to 300 KiB whose paths contain spaces and non-ASCII characters.
fn create_tree(root: &Path, random: &mut Random) {
    for number in 0..TREE_FILES {
        let dir = root.join(format!("d{}/ü {}", number % 7, number % 3));
        fs::create_dir_all(&dir).unwrap();
        let size = match number % 10 {
            0 => 0,
            1..=6 => random.draw_below(4 << 10),
            7 | 8 => random.draw_below(40 << 10),
            _ => random.draw_below(300 << 10),
        };
        fs::write(dir.join(format!("f{number}")), random.draw_bytes(size as usize)).unwrap();
    }
}

fn count_lines(journal: &Path) -> u64 {
    let bytes = fs::read(journal).unwrap_or_default();
    bytes.iter().filter(|&&byte| byte == b'\n').count() as u64
}

fn start_load(server: &Server, tree: &Path, prefix: &str, journal: &Path) -> Child {
    let arguments = ["load", "--quiet", "--in-flight", "16", "--acked"];
    build_command(&server.addr, &arguments)
        .arg(journal)
        .args((!prefix.is_empty()).then(|| format!("--prefix={prefix}")))
        .arg(tree)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// Waits until the journal has `keys` keys or the load has ended.
fn wait_for_keys(journal: &Path, keys: u64, load: &mut Child) {
    let started = Instant::now();
    while count_lines(journal) < keys && load.try_wait().unwrap().is_none() {
        assert!(
            started.elapsed() < Duration::from_secs(120),
            "the load did not reach {keys} keys within 120 s"
        );
        std::thread::sleep(Duration::from_micros(300));
    }
}

/// Loads the tree, kills the server at a random point and verifies the journal, `rounds` times on
/// one data directory. Finally verifies all journals again. Returns how many kills interrupted a
/// load.
fn run_rounds(tree: &Path, files: u64, rounds: usize, random: &mut Random) -> usize {
    let scratch = tempfile::tempdir().unwrap();
    let data = scratch.path().join("data");
    let journal = |round: usize| -> PathBuf { scratch.path().join(format!("acked-{round}")) };
    let mut interrupted = 0;
    let mut server = Server::start(&data);
    for round in 0..rounds {
        let prefix = format!("round{round}/");
        let kill_after = 1 + random.draw_below(files * 9 / 10);
        let mut load = start_load(&server, tree, &prefix, &journal(round));
        wait_for_keys(&journal(round), kill_after, &mut load);
        server.kill9();
        let ended = load.wait().unwrap();
        let acknowledged = count_lines(&journal(round));
        if acknowledged < files {
            interrupted += 1;
            assert!(!ended.success(), "load succeeded without its server");
        }
        server = Server::start(&data);
        verify_journal(&server, tree, &prefix, &journal(round));
        eprintln!("round {round}: killed at {kill_after}, {acknowledged} acknowledged, none lost");
    }
    for round in 0..rounds {
        verify_journal(&server, tree, &format!("round{round}/"), &journal(round));
    }
    assert!(server.stop().success());
    interrupted
}

#[test]
#[ignore = "puts real nodes under a heavy load"]
fn acknowledged_files_survive_twenty_kills() {
    let seed = 0xC0_4E;
    eprintln!("seed {seed}");
    let mut random = Random(seed);
    let tree = tempfile::tempdir().unwrap();
    create_tree(tree.path(), &mut random);
    let interrupted = run_rounds(tree.path(), TREE_FILES, KILL_ROUNDS, &mut random);
    assert!(interrupted >= KILL_ROUNDS / 2, "only {interrupted} kills interrupted a load");
}

/// Uses the tree at `CORONET_LOAD_DIR`, for example `/usr/share`, for `CORONET_LOAD_ROUNDS` rounds.
/// The defaults are the sources of `ring`, and 3.
#[test]
fn acknowledged_files_of_given_tree_survive_kills() {
    let tree = std::env::var_os("CORONET_LOAD_DIR");
    let tree =
        PathBuf::from(tree.unwrap_or(concat!(env!("CARGO_MANIFEST_DIR"), "/../ring").into()));
    let rounds = std::env::var("CORONET_LOAD_ROUNDS").ok().and_then(|text| text.parse().ok());
    let scratch = tempfile::tempdir().unwrap();
    let server = Server::start(&scratch.path().join("count"));
    let journal = scratch.path().join("all");
    assert!(start_load(&server, &tree, "", &journal).wait().unwrap().success());
    expect_exit(build_command(&server.addr, &["verify", "--quiet"]).arg(&tree), 0, "");
    assert!(run_coronet(&server.addr, &["ping"]).status.success());
    let files = count_lines(&journal);
    assert!(server.stop().success());
    eprintln!("{files} files loaded and verified without a kill");
    let mut random = Random(7);
    run_rounds(&tree, files, rounds.unwrap_or(3), &mut random);
}
