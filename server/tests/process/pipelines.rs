//! Pipelines that exceed the buffers of sockets, or whose replies exceed the memory of the node.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Command;

use coronet_net::RequestHeader;
use coronet_net::codec::{Hello, Request};
use coronet_ring::CoreId;

use crate::support::{
    Node, PROCESS_TIMEOUT, build_command, create_dir, reserve_cluster_ports, reserve_port,
};
use crate::topology::{connect_pinned, wait_until};

/// Each request and each reply of a long pipeline has about this size.
const PAYLOAD_BYTES: usize = 20_000;
const KEYS: usize = 64;
const MARKER: &str = "<reply>";

/// The discriminant is the distance from the node's first port.
#[derive(Debug, Clone, Copy)]
enum Protocol {
    Binary = 0,
    Http = 2,
    Resp = 3,
}

fn start_node(dir: &tempfile::TempDir, cores: &str, client_buffers: &str) -> Node {
    start_node_with(build_command(), dir, cores, client_buffers)
}

fn start_node_with(
    mut command: Command,
    dir: &tempfile::TempDir,
    cores: &str,
    client_buffers: &str,
) -> Node {
    let port = reserve_cluster_ports();
    let resp = (port + Protocol::Resp as u16).to_string();
    command.env("CORONET_MEMORY_CLIENT_BUFFERS", client_buffers);
    command.env("CORONET_MEMORY_BLOCK_CACHE", "16 MiB").env("CORONET_LIMITS_VALUE", "2 MiB");
    command.env("CORONET_MEMORY_MEMTABLE", "8 MiB");
    let args = ["--data-dir", dir.path().to_str().unwrap(), "--cores", cores, "--resp", &resp];
    Node::start_with(&mut command, port, &args)
}

fn encode_frame(request: &Request<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    request.encode(&RequestHeader::new(request.op(), 1), None, &mut frame);
    frame
}

fn connect(node: &Node, protocol: Protocol) -> TcpStream {
    let port = node.addr.port() + protocol as u16;
    let mut stream = TcpStream::connect((node.addr.ip(), port)).unwrap();
    stream.set_read_timeout(Some(PROCESS_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(PROCESS_TIMEOUT)).unwrap();
    if let Protocol::Binary = protocol {
        stream.write_all(&encode_frame(&Request::Hello(Hello::new(CoreId::ANY, "")))).unwrap();
    }
    stream
}

fn read_replies(mut stream: TcpStream) -> String {
    stream.shutdown(Shutdown::Write).unwrap();
    let mut replies = Vec::new();
    stream.read_to_end(&mut replies).unwrap();
    String::from_utf8_lossy(&replies).into_owned()
}

/// Sends `count` reads before it reads the first reply.
fn run_long_pipeline(node: &Node, protocol: Protocol, count: usize) -> String {
    let key = "k".repeat(PAYLOAD_BYTES);
    node.connect_client().put(key.as_bytes(), format!("{MARKER}{key}").as_bytes()).unwrap();
    let request = match protocol {
        Protocol::Binary => encode_frame(&Request::Get { key: key.as_bytes() }),
        Protocol::Http => {
            format!("GET /kv/{key} HTTP/1.1\r\nAccept: application/octet-stream\r\n\r\n").into()
        }
        Protocol::Resp => format!("*2\r\n$3\r\nGET\r\n${PAYLOAD_BYTES}\r\n{key}\r\n").into(),
    };
    let mut stream = connect(node, protocol);
    (0..count).for_each(|_| stream.write_all(&request).expect("the node reads on"));
    read_replies(stream)
}

#[test]
fn pipeline_that_is_sent_before_any_reply_is_read_gets_all_replies() {
    let dir = create_dir();
    let node = start_node(&dir, "2", "256 MiB");
    for protocol in [Protocol::Binary, Protocol::Http, Protocol::Resp] {
        let replies = run_long_pipeline(&node, protocol, 3000);
        assert_eq!(replies.matches(MARKER).count(), 3000, "{protocol:?}");
    }
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn pipeline_beyond_the_limit_ends_with_an_error() {
    let dir = create_dir();
    let node = start_node(&dir, "1", "32 MiB");
    for protocol in [Protocol::Binary, Protocol::Http, Protocol::Resp] {
        let replies = run_long_pipeline(&node, protocol, 6000);
        let (served, rest) = replies.split_once("the pipeline is too long").expect("an error");
        assert!(served.contains(MARKER) && !rest.contains(MARKER), "{protocol:?}");
    }
}

fn read_peak_memory_mib(node: &Node) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.child.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<usize>().unwrap() >> 10
}

/// Reads 1 GB on connections whose earlier replies were small. SMEMBERS reads a whole string before it
/// finds the wrong type.
fn assert_large_reads_are_bounded(node: &Node, keys: usize) {
    let mut streams: Vec<_> = (0..4).map(|_| connect(node, Protocol::Resp)).collect();
    for stream in &mut streams {
        let reads: String = (0..400).map(|n| format!("SMEMBERS absent{n}\r\n")).collect();
        stream.write_all(reads.as_bytes()).unwrap();
        stream.read_exact(&mut [0; 400 * "*0\r\n".len()]).unwrap();
    }
    let before = read_peak_memory_mib(node);
    let reads: String = (0..250).map(|n| format!("SMEMBERS {}\r\n", n % keys)).collect();
    streams.iter_mut().for_each(|stream| stream.write_all(reads.as_bytes()).unwrap());
    let replies: String = streams.into_iter().map(read_replies).collect();
    let served = replies.matches("-WRONGTYPE").count();
    assert!(served > 0 && served + replies.matches("-BUSY ERR busy").count() == 1000, "{replies}");
    let growth = read_peak_memory_mib(node) - before;
    assert!(growth < 400, "{growth} MiB for {served} values");
}

#[test]
fn pipelined_reads_of_large_values_take_bounded_memory() {
    let dir = create_dir();
    let node = start_node(&dir, "2", "64 MiB");
    let client = node.connect_client();
    for key in 0..KEYS {
        client.put(key.to_string().as_bytes(), &vec![7; 1_000_000]).unwrap();
    }
    assert_large_reads_are_bounded(&node, KEYS);
}

#[test]
fn pipelined_reads_of_large_values_take_bounded_memory_in_a_cluster() {
    let dirs = [create_dir(), create_dir()];
    let peers = [reserve_port(), reserve_port()].map(|port| format!("127.0.0.1:{port}"));
    let nodes = [0, 1].map(|at: usize| {
        let mut command = build_command();
        command.env("CORONET_LISTEN_PEERS", &peers[at]);
        command.env("CORONET_CLUSTER_INITIAL_NODES", peers.join(","));
        command.env("CORONET_CLUSTER_REPLICAS", "2").env("CORONET_PARTITIONS", "16");
        start_node_with(command, &dirs[at], "1", "64 MiB")
    });
    let client = connect_pinned(&nodes[0]);
    let value = vec![7; 1_000_000];
    for key in 0..KEYS {
        wait_until("the value is stored", || {
            client.put(key.to_string().as_bytes(), &value).is_ok()
        });
    }
    assert_large_reads_are_bounded(&nodes[0], KEYS);
}
