//! Runs all fuzz targets on their corpus and on reproducible mutations of it. `fuzz/run.sh`
//! searches for new inputs.

use std::path::{Path, PathBuf};

use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_ring::gossip::state::{BootstrapConfig, Gossip};
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::{Conflicts, Incarnation, NodeId};
use coronet_sim::Rng;
use coronet_tools::fuzz::targets;

const MAX_MUTATIONS_PER_TARGET: usize = 20_000;
/// Bounds the run time of targets with large inputs.
const MAX_INPUT_BYTES_PER_TARGET: usize = 32 << 20;

fn read_corpus(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target);
    let entries = std::fs::read_dir(&dir);
    let entries =
        entries.unwrap_or_else(|_| panic!("no corpus for {target}: run the test write_seeds"));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let files = paths.into_iter().map(|path| (path.clone(), std::fs::read(path).unwrap()));
    files.chain(list_fixed_bytes(target)).collect()
}

/// The pinned messages between nodes, so that a new one is fuzzed from its first day.
fn list_fixed_bytes(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let prefixes: &[&str] = match target {
        "peer_call" => &["batch.", "call.", "call_reply.", "peer."],
        "peer_notice" => &["topology."],
        _ => return Vec::new(),
    };
    let lines = include_str!("../../../server/tests/fixed_bytes/formats.txt").lines();
    let parse = |line: &str| {
        let words: Vec<_> = line.split(' ').chain([""]).collect();
        let parse_byte = |at| u8::from_str_radix(&words[2][at..at + 2], 16).unwrap();
        let mut bytes: Vec<_> = (0..words[2].len()).step_by(2).map(parse_byte).collect();
        bytes.resize(words[1].parse().unwrap(), 0);
        (words[0].into(), bytes)
    };
    lines.filter(|line| prefixes.iter().any(|it| line.starts_with(it))).map(parse).collect()
}

/// Applies 1 to 6 changes: truncates, inserts, repeats, splices `other`, or changes a byte.
fn mutate_input(rng: &mut Rng, bytes: &mut Vec<u8>, other: &[u8]) {
    for _ in 0..rng.range(1, 6) {
        let at = rng.index(bytes.len() + 1);
        match rng.below(7) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.below(256) as u8),
            2 => {
                let end = at + rng.index(bytes.len() - at + 1).min(64);
                let piece = bytes[at..end].to_vec();
                bytes.splice(at..at, piece);
            }
            3 => {
                let from = rng.index(other.len() + 1);
                bytes.truncate(at);
                bytes.extend_from_slice(&other[from..]);
            }
            kind => {
                let Some(byte) = bytes.get_mut(at) else { continue };
                *byte = match kind {
                    4 => [0, 1, 0x7f, 0x80, 0xff][rng.index(5)],
                    5 => *byte ^ 1 << rng.below(8),
                    _ => byte.wrapping_add(rng.below(9) as u8).wrapping_sub(4),
                };
            }
        }
    }
}

#[test]
fn targets_accept_corpus_and_mutations() {
    for (name, target) in targets() {
        let corpus = read_corpus(name);
        assert!(!corpus.is_empty(), "the corpus of {name} is empty: add an input");
        for (path, bytes) in &corpus {
            assert!(
                bytes.len() <= 64 << 10,
                "{} has {} bytes, the limit is 64 KiB: minimize or delete it",
                path.display(),
                bytes.len()
            );
            target(bytes);
        }
        let mut rng = Rng::new(name.len() as u64);
        let mut remaining_bytes = MAX_INPUT_BYTES_PER_TARGET;
        for n in 0..MAX_MUTATIONS_PER_TARGET {
            let mut bytes = corpus[n % corpus.len()].1.clone();
            let other = &corpus[rng.index(corpus.len())].1;
            mutate_input(&mut rng, &mut bytes, other);
            let Some(remaining) = remaining_bytes.checked_sub(bytes.len()) else { break };
            remaining_bytes = remaining;
            target(&bytes);
        }
    }
}

fn build_keyspace_definition(name: &str) -> KeyspaceDefinition {
    KeyspaceDefinition {
        name: name.to_owned(),
        version: 1,
        author: NodeId(1),
        dropped: false,
        n: 3,
        r: 2,
        w: 2,
        conflicts: Conflicts::Siblings,
        options: vec![("ttl".to_owned(), "90".to_owned())],
    }
}

/// The snapshot of a cluster of one node, without its hash.
fn encode_cluster_view() -> Vec<u8> {
    let member = Member {
        id: NodeId(1),
        version: MemberVersion { generation: 1, revision: 1 },
        incarnation: Incarnation(2),
        status: MemberStatus::Up,
        client_address: "127.0.0.1:1".to_owned(),
        peer_address: "127.0.0.1:2".to_owned(),
        rack: "r".to_owned(),
        weight: 1,
        cores: 1,
        topology: 0,
        cleaned: 0,
    };
    let addresses = [member.peer_address.clone()].into();
    let mut gossip = Gossip::new(
        member,
        BootstrapConfig { cluster_id: 1, partitions: 4, max_replicas: 3, addresses, joined: None },
    );
    gossip.define_keyspace(build_keyspace_definition("docs")).unwrap();
    let mut bytes = Vec::new();
    gossip.encode_snapshot(&mut bytes);
    bytes.truncate(bytes.len() - 8);
    bytes
}

/// Not a test: writes one seed input for each target that has no corpus.
#[test]
#[ignore = "writes files"]
fn write_seeds() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let read_golden =
        |name: &str| std::fs::read(root.join("lsm/tests/golden/current").join(name)).unwrap();
    let table = read_golden("000001.sst");
    let wal = read_golden("000006.wal");
    let manifest = read_golden("MANIFEST-000001");
    let footer = table.len() - 4096;
    let u32_at = |at: usize| u32::from_le_bytes(table[at..at + 4].try_into().unwrap()) as usize;
    let frame = |at: usize| table[at + 20..at + 20 + u32_at(at + 8)].to_vec();
    let index = u32_at(footer + 32);
    let filter = u32_at(footer + 40);
    let concat = |head: &[u8], tail: Vec<u8>| [head, &tail].concat();
    let seeds: Vec<(&str, Vec<u8>)> = vec![
        ("table_footer", table[footer..footer + 124].to_vec()),
        ("table_block", concat(&[table[5], table[16]], frame(0))),
        ("table_index", concat(&[table[index + 12]], frame(index)[16..].to_vec())),
        ("table_filter", concat(&[table[filter + 12]], frame(filter))),
        ("wal_records", wal[4096 + 64..4096 + 64 + 80].to_vec()),
        ("manifest_edit", manifest[4096 + 32..4096 + 32 + 39].to_vec()),
        ("config_file", b"addr = \"127.0.0.1:4720\"\n[engine]\nblock_bytes = 8192\n".to_vec()),
        ("resp_reply", b"+OK\r\n$5\r\nhello\r\n$-1\r\n-ERR no\r\n_\r\n".to_vec()),
        ("identity", concat(b"CORONETN\x02\0\0\0\0\x04\0\0", vec![1; 52])),
        ("clean_shutdown", concat(b"CORONETE\x01\0\0\0\0\0\0\0", vec![1; 16])),
        ("cluster_view", encode_cluster_view()),
        ("load_journal", b"plain\nnew%0aline\n100%25\n%ff%00\ntor".to_vec()),
        ("table_file", table),
        ("wal_segment", wal),
        ("manifest_file", manifest[..16384].to_vec()),
    ];
    for (name, _) in targets() {
        let dir = root.join("fuzz/corpus").join(name);
        if dir.exists() {
            continue;
        }
        std::fs::create_dir_all(&dir).unwrap();
        let known = seeds.iter().find(|(seed, _)| *seed == name);
        std::fs::write(dir.join("seed"), known.map_or(&[0; 64][..], |(_, bytes)| bytes)).unwrap();
    }
}
