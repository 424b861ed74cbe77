//! Which client gets which replies.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use coronet_net::client::blocking::Client;
use coronet_net::codec::{
    Credentials, GetReply, Hello, KeyListBuf, MultiGetResults, Request, TopologyReply,
};
use coronet_net::{ErrorCode, ParseOutcome, ReplyFrame, RequestHeader, Status};
use coronet_ring::bytes::Reader;
use coronet_ring::{CoreId, Expiry, PlacementTable};

use super::copy_sample;
use crate::cluster::{Cluster, wait_until};
use crate::run_line;
use crate::support::{Server, run_coronet};

const OLD_CLIENTS: (&str, &str) = ("CORONET_LEGACY_CLIENTS", "57a38a05");
const COMMAND: &str = "coronet/0.1.0";

/// The HELLO of 57a38a05 and of 4d45d51d.
fn build_hello(name: &str) -> Hello<'_> {
    Hello { features: 0, ..Hello::new(CoreId::ANY, name) }
}

/// Returns the first frame of the reply.
fn send_request(addr: &str, hello: Hello<'_>, request: Request<'_>) -> (Status, Vec<u8>) {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let [_, reply] = [Request::Hello(hello), request].map(|request| {
        let mut bytes = Vec::new();
        request.encode(&RequestHeader::new(request.op(), 1), None, &mut bytes);
        stream.write_all(&bytes).unwrap();
        bytes.clear();
        loop {
            match ReplyFrame::parse(&bytes, 1 << 20).unwrap() {
                ParseOutcome::Frame { frame, .. } => {
                    return (frame.header.status, frame.body.to_vec());
                }
                ParseOutcome::Incomplete { need } => {
                    let received = bytes.len();
                    bytes.resize(need, 0);
                    stream.read_exact(&mut bytes[received..]).unwrap();
                }
            }
        }
    });
    reply
}

/// For a standalone node.
fn is_taken_for_old(node: &Server, hello: Hello<'_>) -> bool {
    let (status, body) = send_request(&node.addr, hello, Request::Topology);
    let is_old = status == Status::Error(ErrorCode::Unsupported);
    assert!(is_old || TopologyReply::decode(&body).unwrap().is_standalone);
    is_old
}

/// Reads the reply as 57a38a05 does. Returns the addresses of the nodes and the table.
fn fetch_old_topology(addr: &str) -> (Vec<String>, PlacementTable) {
    fn read_text(reader: &mut Reader<'_>) -> String {
        let len = reader.u16().unwrap();
        String::from_utf8(reader.take(len.into()).unwrap().to_vec()).unwrap()
    }
    let (_, body) = send_request(addr, build_hello(COMMAND), Request::Topology);
    let mut reader = Reader::new(&body[1..]);
    let mut addresses = Vec::new();
    for _ in 0..reader.u16().unwrap() {
        reader.take(16 + 1 + 2).unwrap();
        addresses.push(read_text(&mut reader));
        read_text(&mut reader);
    }
    assert_eq!(reader.u32().unwrap() as usize, reader.len());
    (addresses, PlacementTable::decode(reader.rest()).unwrap())
}

#[test]
fn converted_node_takes_only_unmarked_clients_for_old_ones() {
    let scratch = copy_sample("checkpoint");
    let dir = scratch.path().join("data");
    let node = Server::start(&dir);
    assert!(is_taken_for_old(&node, build_hello(COMMAND)));
    let credentials = Some(Credentials { user: "shop", password: b"secret" });
    for hello in [
        Hello::new(CoreId::ANY, COMMAND),
        Hello { credentials, ..build_hello(COMMAND) },
        build_hello("coronet-python"),
        build_hello("coronetd --join"),
        build_hello("coronet region relay"),
    ] {
        assert!(!is_taken_for_old(&node, hello), "{hello:?}");
    }
    node.stop();
    let node = Server::start_with(&dir, &[("CORONET_LEGACY_CLIENTS", "4d45d51d")]);
    assert!(!is_taken_for_old(&node, build_hello(COMMAND)));
}

#[test]
fn exception_by_name_or_address_gets_the_other_release() {
    for (release, exceptions, expected) in [
        ("auto", "none", [false, false]),
        ("auto", "127.0.0.2, importer", [false, true]),
        ("4d45d51d", "127.0.0.1", [true, true]),
        ("57a38a05", "importer", [true, false]),
    ] {
        let scratch = tempfile::tempdir().unwrap();
        let settings =
            [("CORONET_LEGACY_CLIENTS", release), ("CORONET_LEGACY_CLIENT_EXCEPTIONS", exceptions)];
        let node = Server::start_with(&scratch.path().join("data"), &settings);
        let found = [COMMAND, "importer"].map(|name| is_taken_for_old(&node, build_hello(name)));
        assert_eq!(found, expected, "{settings:?}");
    }
}

#[test]
fn old_client_gets_siblings_without_their_expiry() {
    // With one replica a node reads some keys itself, and coordinates the others.
    let cluster = Cluster::start_with::<2>(1, &[OLD_CLIENTS]);
    let addresses = cluster.addresses();
    run_line(&addresses[0], "put k v --ttl 1000h");
    let mut keys = KeyListBuf::new();
    assert!(keys.push(b"k"));
    for addr in &addresses {
        for (name, has_expiry) in [(COMMAND, false), ("coronet-python", true)] {
            let (_, one) = send_request(addr, build_hello(name), Request::Get { key: b"k" });
            let (_, many) =
                send_request(addr, build_hello(name), Request::MultiGet(keys.as_list()));
            let first = MultiGetResults::decode(&many).unwrap().next().unwrap().unwrap();
            for reply in [GetReply::decode(&one).unwrap(), first.result.unwrap()] {
                let sibling = reply.iter().next().unwrap();
                assert_eq!(sibling.value, b"v");
                assert_eq!(sibling.expiry != Expiry::NEVER, has_expiry, "{name}");
            }
        }
    }
}

#[test]
fn old_client_gets_a_table_without_splits() {
    let cluster = Cluster::start_with::<2>(1, &[OLD_CLIENTS, ("CORONET_PARTITIONS", "16")]);
    let addr = &cluster.addresses()[0];
    let client = Client::connect(addr.as_str()).unwrap();
    let fetch_table = || client.topology().unwrap().unwrap().table.unwrap();
    assert_eq!(fetch_old_topology(addr).1, fetch_table());
    wait_until("the partitions are split", || {
        run_coronet(addr, &["cluster", "commit", "--partitions", "64"]);
        fetch_table().splits() == 2 && fetch_old_topology(addr).1.epoch() == fetch_table().epoch()
    });
    let (split, whole) = (fetch_table(), fetch_old_topology(addr).1);
    assert_eq!((whole.splits(), whole.partitions()), (0, 16));
    for first in whole.subpartitions() {
        assert_eq!(whole.preference_list(first, 2), split.preference_list(first, 2));
    }
}

#[test]
fn joining_node_serves_the_old_clients_of_its_cluster_also_after_a_restart() {
    let cluster = Cluster::start_with::<1>(1, &[OLD_CLIENTS]);
    let contact = &cluster.addresses()[0];
    let scratch = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let node =
            Server::start_with(&scratch.path().join("data"), &[("CORONET_CLUSTER_JOIN", contact)]);
        assert!(fetch_old_topology(&node.addr).0.contains(contact));
        node.stop();
    }
}
