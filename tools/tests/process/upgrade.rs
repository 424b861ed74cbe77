//! The first start on data directories of release 4d45d51d, also beside a node of an older release.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use coronet_net::ParseOutcome;
use coronet_peer::{Frame, FrameKind, HandshakeError, PeerHandshake};
use coronet_server::data_dir::Identity;
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::files::copy_tree;
use crate::support::{Server, find_free_addresses, locate_coronetd, run_coronet};
use crate::{expect_exit, run_line, wait_for_success};

const SAMPLES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../server/tests/releases/4d45d51d/stored/.");

fn copy_samples() -> TempDir {
    let scratch = tempfile::tempdir().unwrap();
    copy_tree(Path::new(SAMPLES), scratch.path());
    scratch
}

/// Release 4d45d51d starts only on a view of format 2.
fn can_go_back(dir: &Path) -> bool {
    let dump = run_line("unused", &format!("datadir dump {}/cluster", dir.display()));
    dump.contains("cluster state, format 2")
}

fn read_status(node: &Server) -> Value {
    serde_json::from_slice(&run_coronet(&node.addr, &["status", "--json"]).stdout).unwrap()
}

#[test]
fn standalone_node_starts_at_version_5() {
    let scratch = copy_samples();
    let dir = &scratch.path().join("node");
    assert!(can_go_back(dir));
    let node = Server::start(dir);
    assert!(!can_go_back(dir));
    assert_eq!(read_status(&node)["cluster_version"], 5);
    run_line(&node.addr, "keyspace create later --w available");
    run_line(&node.addr, "put key value --keyspace later");
    node.kill9();
    let node = Server::start(dir);
    let has_bounded = |name: &str| {
        let listed = run_line(&node.addr, "keyspace ls");
        listed.lines().any(|line| line.starts_with(name) && line.contains("compaction=bounded("))
    };
    wait_until("the new keyspace has the new default", || has_bounded("later"));
    assert!(!has_bounded("default"), "a keyspace with data keeps its policy");
    let is_per_node = |name: &str| {
        run_line(&node.addr, &format!("keyspace create {name} --compaction fifo(max=1GiB)"));
        let listed = run_line(&node.addr, "keyspace ls");
        listed.lines().any(|line| line.starts_with(name) && line.contains("fifo_since="))
    };
    assert!(is_per_node("queue"));
    assert!(run_line(&node.addr, "cluster upgrade").contains("version 5 is the newest"));
}

#[test]
fn cluster_reaches_version_5_while_a_node_is_down() {
    let scratch = copy_samples();
    let peers = find_free_addresses::<3>();
    let dirs = [1, 2, 3].map(|n| scratch.path().join(format!("member-{n}")));
    let start = |n: usize| {
        let initial = ("CORONET_CLUSTER_INITIAL_NODES", &*peers.join(","));
        let settings = [initial, ("CORONET_LISTEN_PEERS", &peers[n])];
        Server::start_at(&find_free_addresses::<1>()[0], &dirs[n], &settings)
    };
    let nodes = [start(0), start(1)];
    assert!(nodes.iter().all(|node| read_status(node)["cluster_version"] == 5));
    wait_for_success("a conditional write succeeds", &nodes[0].addr, "put new value --if-absent");
    assert!(can_go_back(&dirs[2]));
    let last = start(2);
    wait_for_success("the last node serves", &last.addr, "get new --r all --strict");
    assert!(!dirs.iter().any(|dir| can_go_back(dir)));
}

/// The peer port of a node of 0.3.0, which refuses each handshake and says no more than the reason.
struct OldPeerPort {
    address: String,
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<Option<PeerHandshake>>,
}

impl OldPeerPort {
    fn open(address: &str) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        let is_stopping = Arc::new(AtomicBool::new(false));
        let must_stop = Arc::clone(&is_stopping);
        let thread = thread::spawn(move || {
            let streams = listener.incoming().take_while(|_| !must_stop.load(Ordering::SeqCst));
            streams.filter_map(|stream| refuse_handshake(stream.ok()?)).last()
        });
        OldPeerPort { address: address.to_owned(), is_stopping, thread }
    }

    /// Returns the last whole handshake.
    fn close(self) -> Option<PeerHandshake> {
        self.is_stopping.store(true, Ordering::SeqCst);
        drop(TcpStream::connect(&self.address));
        self.thread.join().unwrap()
    }
}

fn read_frame(stream: &mut TcpStream) -> Option<(FrameKind, Vec<u8>)> {
    let mut bytes = Vec::new();
    loop {
        match Frame::parse(&bytes, 1024).unwrap() {
            ParseOutcome::Frame { frame, .. } => return Some((frame.kind, frame.body.to_vec())),
            ParseOutcome::Incomplete { need } => {
                let start = bytes.len();
                bytes.resize(need, 0);
                stream.read_exact(&mut bytes[start..]).ok()?;
            }
        }
    }
}

fn refuse_handshake(mut stream: TcpStream) -> Option<PeerHandshake> {
    let handshake = PeerHandshake::decode(&read_frame(&mut stream)?.1);
    let reason = handshake.map_or(HandshakeError::Malformed, |_| HandshakeError::VersionMismatch);
    let mut frame = Vec::new();
    Frame::write(FrameKind::Refused, &mut frame, |body| body.push(reason as u8));
    stream.write_all(&frame).ok()?;
    handshake
}

fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| match path.is_dir() {
        true => read_tree(&path),
        false => BTreeMap::from([(path.clone(), std::fs::read(path).unwrap())]),
    };
    paths.flat_map(read).collect()
}

#[test]
fn running_older_node_stops_a_first_start_and_is_reported_by_upgraded_nodes() {
    let scratch = copy_samples();
    let peers = find_free_addresses::<3>();
    let dirs = [1, 2, 3].map(|n| scratch.path().join(format!("member-{n}")));
    let initial = peers.join(",");
    let settings = |n: usize| {
        [("CORONET_CLUSTER_INITIAL_NODES", &*initial), ("CORONET_LISTEN_PEERS", &peers[n])]
    };
    let start = |n: usize| Server::start_with(&dirs[n], &settings(n));

    let old = OldPeerPort::open(&peers[2]);
    let (before, empty) = (read_tree(&dirs[0]), scratch.path().join("empty"));
    for dir in [&dirs[0], &empty] {
        let mut command = Command::new(locate_coronetd());
        command.env_clear().envs(settings(0)).args(["dev", "--cores", "1", "--data-dir"]).arg(dir);
        expect_exit(&mut command, 65, &format!("an older release runs at {}, and", peers[2]));
    }
    assert!(read_tree(&dirs[0]) == before && !empty.exists());
    old.close();

    // The second node finds a running node of its own release.
    let (first, _second) = (start(0), start(1));
    let old = OldPeerPort::open(&peers[2]);
    first.kill9();
    let first = start(0);
    wait_for_success("the upgraded nodes serve", &first.addr, "put new value --if-absent");
    wait_until("the old node is dialed", || first.read_log().contains("upgrade the older node"));
    let node = Identity::parse(&std::fs::read(dirs[2].join("node")).unwrap()).unwrap().node_id;
    let handshake = PeerHandshake { min_version: 8, max_version: 9, node, ..old.close().unwrap() };
    wait_until("status names the old release", || {
        let (mut stream, mut frame) = (TcpStream::connect(&peers[0]).unwrap(), Vec::new());
        Frame::write(FrameKind::Handshake, &mut frame, |body| handshake.write(body));
        stream.write_all(&frame).unwrap();
        let refusal = (FrameKind::Refused, vec![HandshakeError::VersionMismatch as u8]);
        assert_eq!(read_frame(&mut stream), Some(refusal));
        read_status(&first).to_string().contains("old_release")
    });
    assert_eq!(first.read_log().matches(&format!("node {node} runs an older release")).count(), 1);
}
