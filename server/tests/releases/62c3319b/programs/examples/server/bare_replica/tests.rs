use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::replica::{Settings, serve};

const REQUEST_BYTES: usize = 1000;
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const SILENCE: Duration = Duration::from_millis(300);

struct Node {
    client: TcpStream,
    thread: JoinHandle<io::Result<()>>,
}

fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

fn start_node(log_path: Option<PathBuf>, peer_ports: Vec<u16>) -> Node {
    let (listener, port) = listen();
    let settings = Settings { log_path, request_bytes: REQUEST_BYTES, reply_bytes: 4, peer_ports };
    let thread = std::thread::spawn(move || serve(listener, &settings));
    Node { client: TcpStream::connect(("127.0.0.1", port)).unwrap(), thread }
}

/// The test plays the peers, of which the node dials `dialed`.
fn start_leader(log_path: Option<PathBuf>, dialed: usize) -> (Node, Vec<TcpStream>) {
    let listeners = [listen(), listen()];
    let node = start_node(log_path, listeners.iter().map(|(_, port)| *port).collect());
    (node, listeners[..dialed].iter().map(|(listener, _)| listener.accept().unwrap().0).collect())
}

/// Beside the executable, because a temporary file system may lack direct I/O.
fn create_directory() -> tempfile::TempDir {
    tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap()
}

fn receive(socket: &mut TcpStream, length: usize, timeout: Duration) -> Option<Vec<u8>> {
    socket.set_read_timeout(Some(timeout)).unwrap();
    let mut bytes = vec![0; length];
    socket.read_exact(&mut bytes).ok().map(|()| bytes)
}

fn checksum(request: &[u8]) -> Vec<u8> {
    coronet_crc::crc32c(request).to_le_bytes().to_vec()
}

#[test]
fn acknowledged_writes_are_in_the_log_with_their_checksums() {
    let directory = create_directory();
    let path = directory.path().join("wal");
    let mut node = start_node(Some(path.clone()), Vec::new());
    // Exceeds a receive buffer, so that requests are cut off.
    let requests: Vec<_> = (1..=100).map(|byte| vec![byte; REQUEST_BYTES]).collect();
    node.client.write_all(&requests.concat()).unwrap();
    let checksums: Vec<u8> = requests.iter().flat_map(|request| checksum(request)).collect();
    assert_eq!(receive(&mut node.client, checksums.len(), REPLY_TIMEOUT), Some(checksums));
    let log = std::fs::read(path).unwrap();
    let mut at = 0;
    for request in &requests {
        let record = [&checksum(request)[..], request].concat();
        if !log[at..].starts_with(&record) {
            at = at.next_multiple_of(4096);
        }
        assert!(log[at..].starts_with(&record), "request {} is not logged", request[0]);
        at += record.len();
    }
}

#[test]
fn write_reaches_both_peers_and_waits_for_either() {
    let directory = create_directory();
    let request = vec![1; REQUEST_BYTES];
    for confirming in 0..2 {
        let path = directory.path().join(confirming.to_string());
        let (mut node, mut peers) = start_leader(Some(path), 2);
        node.client.write_all(&request).unwrap();
        for peer in &mut peers {
            assert_eq!(receive(peer, REQUEST_BYTES, REPLY_TIMEOUT).as_ref(), Some(&request));
        }
        assert_eq!(receive(&mut node.client, 4, SILENCE), None);
        peers[confirming].write_all(&checksum(&request)).unwrap();
        assert_eq!(receive(&mut node.client, 4, REPLY_TIMEOUT), Some(checksum(&request)));
    }
}

#[test]
fn read_waits_for_one_peer() {
    let (mut node, mut peers) = start_leader(None, 1);
    let request = vec![1; REQUEST_BYTES];
    node.client.write_all(&request).unwrap();
    assert_eq!(receive(&mut peers[0], REQUEST_BYTES, REPLY_TIMEOUT).as_ref(), Some(&request));
    assert_eq!(receive(&mut node.client, 4, SILENCE), None);
    peers[0].write_all(&checksum(&request)).unwrap();
    assert_eq!(receive(&mut node.client, 4, REPLY_TIMEOUT), Some(checksum(&request)));
}

#[test]
fn wrong_checksum_of_a_peer_stops_the_node() {
    let (mut node, mut peers) = start_leader(None, 1);
    node.client.write_all(&[1; REQUEST_BYTES]).unwrap();
    receive(&mut peers[0], REQUEST_BYTES, REPLY_TIMEOUT).unwrap();
    peers[0].write_all(&checksum(b"another request")).unwrap();
    assert_eq!(receive(&mut node.client, 4, SILENCE), None);
    assert!(node.thread.join().unwrap().unwrap_err().to_string().contains("wrong checksum"));
}
