//! Damage on a node and in a repository: no backup hides it, and no removal makes it worse.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{
    assert_same_contents, connect, read_catalog, read_contents, read_samples, read_sealed,
    start_with_repository, wait_for_tables, write_catalog, write_samples, write_sealed,
};
use crate::cluster::Cluster;
use crate::files::{find_files, flip_bit};
use crate::support::{Random, Server, run_coronet};
use crate::{expect_failure, expect_warning, run_json, run_line, start_node, wait_for_success};

const SETTINGS: &[(&str, &str)] =
    &[("CORONET_MEMORY_MEMTABLE", "1 MiB"), ("CORONET_PARTITIONS", "16")];

/// Leaves SSTables, blob files and unflushed writes, which no compaction or scrub touches.
fn fill_node(addr: &str) {
    run_line(addr, "scrub --rate 0");
    connect(addr).alter_keyspace("default", &[("compaction", "fifo(max=1GiB)")]).unwrap();
    write_samples(&connect(addr));
    wait_for_tables(addr);
    run_line(addr, "put sample/last the-last-write");
}

fn start_filled_node() -> (TempDir, Server, String) {
    let (scratch, node, repository) = start_with_repository(SETTINGS);
    fill_node(&node.addr);
    (scratch, node, repository)
}

fn to_name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// The extension, or the name without its number.
fn to_kind(path: &Path) -> &str {
    to_name(path).rsplit('.').next().unwrap().split('-').next().unwrap()
}

/// Searches the files whose names end with `suffix`.
fn find_text(dir: &Path, suffix: &str, text: &str) -> (PathBuf, u64) {
    let find = |path: PathBuf| {
        let at = memchr::memmem::find(&fs::read(&path).unwrap(), text.as_bytes())?;
        Some((path, at as u64))
    };
    find_files(dir, suffix).into_iter().find_map(find).unwrap()
}

/// Flips `flips` bits in each kind of file, one at a time.
fn check_flipped_bits(seed: u64, flips: usize) {
    let cluster = Cluster::start_with::<1>(1, SETTINGS);
    let addr = &cluster.addresses()[0];
    fill_node(addr);
    let saved = read_samples(addr);
    let (scratch, target) = start_node();
    let mut files = find_files(&cluster.data_dir(0), "");
    // Spare segments have only zeros.
    files.retain(|path| fs::read(path).unwrap().iter().any(|byte| *byte != 0));
    let kinds: BTreeSet<_> = files.iter().map(|path| to_kind(path)).collect();
    assert!(kinds.is_superset(&["sst", "blob", "wal", "MANIFEST", "node", "cluster"].into()));
    let mut random = Random(seed);
    let mut outcomes = BTreeSet::new();
    for (round, kind) in kinds.iter().cycle().take(kinds.len() * flips).enumerate() {
        let of_kind: Vec<_> = files.iter().filter(|path| to_kind(path) == *kind).collect();
        let path = of_kind[random.draw_below(of_kind.len() as u64) as usize];
        // Most of a small file is padding.
        let bytes = fs::read(path).unwrap();
        let used: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let offset = used[random.draw_below(used.len() as u64) as usize] as u64;
        let bit = random.draw_below(8);
        println!("seed {seed}: bit {bit} at {offset} of {}", path.display());
        flip_bit(path, offset, bit);
        let repository = format!("{}/{round}", scratch.path().display());
        let created = run_coronet(addr, &["backup", "create", &repository]);
        flip_bit(path, offset, bit);
        outcomes.insert(created.status.code());
        if created.status.success() {
            run_line(&target.addr, &format!("restore {repository} --only default --into k{round}"));
            assert_same_contents(&read_contents(&target.addr, &format!("k{round}"), ""), &saved);
        } else {
            let text = String::from_utf8_lossy(&created.stderr);
            let has_cause = [*kind, addr, "DAMAGE.md"].iter().all(|part| text.contains(part));
            assert!(has_cause, "{text}");
            assert_eq!(run_line(addr, &format!("backup ls {repository} --json")), "");
        }
    }
    assert_eq!(outcomes, [Some(0), Some(8)].into());
}

#[test]
fn flipped_bit_in_each_kind_of_file_gives_a_failure_or_a_complete_restore() {
    check_flipped_bits(1, 1);
}

#[test]
#[ignore = "takes about 100 backups"]
fn many_flipped_bits_give_a_failure_or_a_complete_restore() {
    (2..6).for_each(|seed| check_flipped_bits(seed, 4));
}

#[test]
fn damaged_last_write_is_no_torn_tail_and_a_missing_blob_file_is_noticed() {
    let (scratch, node, repository) = start_filled_node();
    let data = scratch.path().join("data");
    let create = format!("backup create {repository}");
    let (segment, offset) = find_text(&data, "wal", "the-last-write");
    flip_bit(&segment, offset, 0);
    expect_failure(&node.addr, &create, 8, "WAL batch checksum mismatch");
    expect_failure(&node.addr, &format!("{create} --allow-missing 1"), 8, "coronet export");
    flip_bit(&segment, offset, 0);
    let (blobs, _) = find_text(&data, "blob", "sample/21");
    fs::remove_file(&blobs).unwrap();
    expect_failure(&node.addr, &create, 8, to_name(&blobs));
}

#[test]
fn backup_succeeds_again_once_the_loss_of_a_block_is_accepted() {
    let (scratch, node, repository) = start_filled_node();
    let addr = &node.addr;
    for (kind, key) in [("blob", "sample/21"), ("sst", "sample/2")] {
        let (file, offset) = find_text(&scratch.path().join("data"), kind, key);
        flip_bit(&file, offset, 0);
        let create = format!("backup create {repository} {kind} --full");
        expect_failure(addr, &create, 8, "scrub --now --wait");
        expect_failure(addr, "scrub --rate 1GiB/s --now --wait", 8, "");
        run_line(addr, "accept-loss --yes");
        run_line(addr, "scrub --rate 0");
        wait_for_success("the node is rebuilt", addr, &create);
        run_line(addr, &format!("restore {repository} --only default --into {kind}"));
        assert_same_contents(&read_contents(addr, kind, ""), &read_samples(addr));
    }
}

#[test]
fn damaged_replica_is_left_out_on_request_or_rebuilt_by_the_scrub() {
    let cluster = Cluster::start_with::<2>(2, SETTINGS);
    let addr = &cluster.addresses()[0];
    fill_node(addr);
    let saved = read_samples(addr);
    let (_scratch, target, repository) = start_with_repository(&[]);
    let (blobs, offset) = find_text(&cluster.data_dir(0), "blob", "sample/21");
    flip_bit(&blobs, offset + 1000, 0);
    let create = format!("backup create {repository}");
    expect_failure(addr, &create, 8, &format!("coronet --addr {addr} scrub"));
    expect_warning(addr, &format!("{create} partial --allow-missing 1"), to_name(&blobs));
    run_coronet(addr, &["scrub", "--rate", "1GiB/s", "--now", "--wait"]);
    wait_for_success("the node is rebuilt", addr, &format!("{create} whole"));
    for name in ["partial", "whole"] {
        let line = format!("restore {repository} {name} --only default --into {name}");
        run_line(&target.addr, &line);
        assert_same_contents(&read_contents(&target.addr, name, ""), &saved);
    }
    expect_failure(addr, &format!("backup rm {repository} whole"), 2, "lack a node");
}

fn list_names(addr: &str, repository: &str) -> Vec<String> {
    let listing = run_line(addr, &format!("backup ls {repository}"));
    listing.lines().skip(1).map(|line| line.split_whitespace().next().unwrap().into()).collect()
}

/// Damages a chunk as a release that verified nothing has stored it: under a valid seal.
fn damage_below_seal(repository: &str, chunk: &Path, offset: u64) {
    let path = chunk.strip_prefix(repository).unwrap().to_str().unwrap();
    let mut content = read_sealed(repository, path);
    content[offset as usize] ^= 1;
    write_sealed(repository, path, content);
}

#[test]
fn removal_leaves_a_backup_that_can_be_restored() {
    let (_scratch, node, repository) = start_filled_node();
    let addr = &node.addr;
    run_line(addr, &format!("backup create {repository} good"));
    run_line(addr, "put sample/later only-in-the-newer-one");
    run_line(addr, &format!("backup create {repository} bad"));
    let (chunk, offset) = find_text(Path::new(&repository), "", "only-in-the-newer-one");
    let intact = fs::read(&chunk).unwrap();
    let damages: [&dyn Fn(); 3] =
        [&|| flip_bit(&chunk, offset, 0), &|| fs::remove_file(&chunk).unwrap(), &|| {
            damage_below_seal(&repository, &chunk, offset)
        }];
    for damage in damages {
        fs::write(&chunk, &intact).unwrap();
        damage();
        for selection in ["--keep 1", "--keep 1 --yes", "good"] {
            let line = format!("backup rm {repository} {selection}");
            expect_failure(addr, &line, 8, "backup bad, the newest that would remain, cannot");
        }
    }
    // An older backup that is intact does not make up for the newest.
    fs::write(&chunk, &intact).unwrap();
    run_line(addr, "put sample/later only-in-the-newest-one");
    run_line(addr, &format!("backup create {repository} worse"));
    let (newest, offset) = find_text(Path::new(&repository), "", "only-in-the-newest-one");
    flip_bit(&newest, offset, 0);
    expect_failure(addr, &format!("backup rm {repository} --keep 2"), 8, "backup worse");
    run_line(addr, &format!("backup rm {repository} worse"));
    expect_failure(addr, &format!("backup rm {repository} good bad"), 2, "--yes");
    assert_eq!(list_names(addr, &repository), ["good", "bad"]);
    run_line(addr, &format!("backup rm {repository} bad"));
    run_line(addr, &format!("backup verify {repository}"));
    run_line(addr, &format!("backup rm {repository} good --yes"));
    assert!(list_names(addr, &repository).is_empty());
}

#[test]
fn new_backup_shares_neither_unverified_files_nor_damaged_chunks() {
    let (_scratch, node, repository) = start_filled_node();
    let addr = &node.addr;
    let create = |name: &str| run_json(addr, &format!("backup create {repository} {name}"));
    create("old");
    let mut catalog = read_catalog(&repository, "old");
    catalog.as_object_mut().unwrap().remove("is_verified");
    write_catalog(&repository, "old", &catalog);
    let first = create("first");
    assert_eq!(first["read_bytes"], first["total_bytes"]);

    let verify = format!("backup verify {repository}");
    let (chunk, _) = find_text(Path::new(&repository), "", "CORBLOB");
    fs::File::options().write(true).open(&chunk).unwrap().set_len(100).unwrap();
    create("second");
    run_line(addr, &verify);
    flip_bit(&chunk, 50, 0);
    expect_failure(addr, &verify, 8, "is damaged");
    let third = format!("backup create {repository} third");
    expect_warning(addr, &third, "replaced 1 damaged chunk");
    run_line(addr, &verify);
    run_line(addr, &format!("{verify} second"));

    for chunk in find_files(&Path::new(&repository).join("chunks"), "") {
        flip_bit(&chunk, 0, 0);
    }
    create("fourth");
    run_line(addr, &format!("backup rm {repository} --keep 1"));
    run_line(addr, &format!("restore {repository} --only default --into copy"));
    assert_same_contents(&read_contents(addr, "copy", ""), &read_samples(addr));
}
