//! Many clients share the memory of a core.

use std::time::Duration;

use coronet_net::Status;
use coronet_net::codec::{KeyListBuf, MultiGetResults, Request};
use coronet_probe::Promotion;
use coronet_server::node::ShardConfig;

use crate::stepped::support::{Conn, TestNode, build_config};
use crate::support::{BUSY, build_put};

const MAX_BUFFERED_BYTES: usize = 1 << 20;
const VALUE: &[u8] = &[7; 16_000];

fn start_node(cores: u16) -> TestNode {
    TestNode::configured(cores, |config| config.limits.max_buffered_bytes = MAX_BUFFERED_BYTES)
}

/// Buffered bytes and evicted connections of core 0.
fn read_counters(node: &TestNode) -> (usize, u64) {
    let stats = node.shard().stats().node;
    (stats.client_buffer_bytes as usize, stats.connections_evicted)
}

#[test]
fn hundred_clients_that_do_not_read_stay_within_the_limit() {
    let node = start_node(1);
    let healthy = node.connect_client(0);
    healthy.put(b"k", VALUE);
    let stalled: Vec<_> = (0..100).map(|_| node.connect_client(0)).collect();
    for conn in &stalled {
        conn.send_bytes(&conn.encode(&Request::Get { key: b"k" }, 20));
        assert!(read_counters(&node).0 <= MAX_BUFFERED_BYTES);
    }
    let dirty: Vec<_> = std::iter::from_fn(|| node.cores[0].next_dirty()).collect();
    let evicted: Vec<_> = stalled.iter().filter(|c| !c.core().is_connected(c.id)).collect();
    assert_eq!(evicted.len() as u64, read_counters(&node).1);
    assert!(evicted.len() > 80);
    for conn in evicted {
        let (output, state) = conn.take();
        assert!(dirty.contains(&conn.id) && output.is_empty() && state.close_after);
    }
    assert_eq!(healthy.get(b"k").status(), Status::Ok);
}

#[test]
fn unfinished_requests_count_toward_the_limit() {
    let node = start_node(1);
    for _ in 0..100 {
        let conn = node.connect_client(0);
        conn.send_bytes(&conn.encode(&build_put(b"k", VALUE), 1)[..VALUE.len()]);
    }
    let (bytes, evicted) = read_counters(&node);
    assert!(bytes <= MAX_BUFFERED_BYTES && evicted > 30, "{bytes} bytes, {evicted} evicted");
}

#[test]
fn output_counts_until_the_shell_has_sent_it() {
    let node = start_node(1);
    let conn = node.connect_client(0);
    conn.put(b"k", VALUE);
    conn.get(b"k");
    assert!(read_counters(&node).0 > VALUE.len());
    conn.core().on_output_sent(conn.id);
    assert_eq!(read_counters(&node).0, 0);
}

#[test]
fn clients_that_read_are_throttled_and_get_all_replies() {
    let node = start_node(2);
    let key = node.find_key(1, 0);
    let clients: Vec<_> = (0..8).map(|_| node.connect_client(0)).collect();
    clients[0].put(&key, VALUE);
    clients.iter().for_each(|conn| conn.send_bytes(&conn.encode(&Request::Get { key: &key }, 20)));
    let mut served = 0;
    for _ in 0..20 {
        node.settle();
        for conn in &clients {
            served += conn.take_replies().iter().filter(|r| r.status() == Status::Ok).count();
            conn.core().on_output_sent(conn.id);
        }
    }
    assert_eq!((served, read_counters(&node)), (8 * 20, (0, 0)));
}

#[test]
fn replies_that_are_larger_than_expected_are_refused_instead_of_evicting_their_client() {
    let node = start_node(2);
    let conn = node.connect_client(0);
    let [small, large] = [0, 1].map(|salt| node.find_key(1, salt));
    conn.put(&large, VALUE);
    for _ in 0..150 {
        conn.get(&small);
    }
    conn.send_bytes(&conn.encode(&Request::Get { key: &large }, 100));
    node.settle();
    let replies = conn.take_replies();
    let busy = replies.iter().filter(|reply| reply.status() == BUSY);
    assert_eq!((replies.len(), busy.count(), read_counters(&node).1), (100, 68, 0));
}

/// Eight clients of core 0, whose earlier replies were small, each send 1,000 reads for core 1.
fn flood_with_reads(node: &TestNode, prepare: impl Fn()) -> Vec<Conn<'_>> {
    let [small, large] = [0, 1].map(|salt| node.find_key(1, salt));
    let clients: Vec<_> = (0..8).map(|_| node.connect_client(0)).collect();
    clients[0].put(&large, VALUE);
    for conn in &clients {
        (0..100).for_each(|_| drop(conn.get(&small)));
    }
    prepare();
    let get = Request::Get { key: &large };
    clients.iter().for_each(|conn| conn.send_bytes(&conn.encode(&get, 1000)));
    clients
}

#[test]
fn reads_wait_while_64_mib_are_in_transit_to_the_core_of_their_clients() {
    let node = TestNode::new(2);
    let clients = flood_with_reads(&node, || {});
    let count_served = || {
        let replies = clients.iter().flat_map(Conn::take_replies);
        replies.filter(|reply| reply.status() == Status::Ok).count()
    };
    node.deliver_messages();
    node.advance_time(Duration::from_millis(10));
    node.deliver_messages();
    let first = count_served();
    assert!((63..=64).contains(&((first * VALUE.len()) >> 20)), "{first} replies");
    node.settle();
    assert_eq!(first + count_served(), 8000);
}

#[test]
fn reads_are_busy_while_64_mib_of_copies_wait_for_the_coordinator() {
    Promotion::BeforeStart.force(|| {
        let node = TestNode::with(ShardConfig { replicas: 3, ..build_config(2) });
        let clients = flood_with_reads(&node, || node.pretend_replicas());
        node.deliver_messages();
        let copies = node.take_coordinated().len();
        assert!((63..=64).contains(&((copies * VALUE.len()) >> 20)), "{copies} copies");
        node.deliver_messages();
        let replies = clients.iter().flat_map(Conn::take_replies);
        let busy = replies.filter(|reply| reply.status() == BUSY);
        assert_eq!(copies + busy.count(), 8000);
    });
}

#[test]
fn multi_get_of_many_times_the_limit_waits_for_its_reader_and_returns_every_value() {
    let node = start_node(2);
    for owner in 0..2 {
        let conn = node.connect_client(0);
        let key = node.find_key(owner, 0);
        conn.put(&key, VALUE);
        let mut keys = KeyListBuf::new();
        assert!((0..500).all(|_| keys.push(&key)));
        conn.send(&conn.header(), &Request::MultiGet(keys.as_list()));
        let mut indexes = Vec::new();
        for _ in 0..500 {
            node.settle();
            let frames = conn.take_replies();
            conn.core().on_output_sent(conn.id);
            let bodies = frames.iter().map(|frame| &frame.body);
            assert!(bodies.clone().map(Vec::len).sum::<usize>() <= MAX_BUFFERED_BYTES);
            for entry in bodies.flat_map(|body| MultiGetResults::decode(body).unwrap()) {
                let entry = entry.unwrap();
                assert!(entry.result.unwrap().iter().map(|sibling| sibling.value).eq([VALUE]));
                indexes.push(entry.index);
            }
        }
        indexes.sort_unstable();
        assert_eq!(indexes, Vec::from_iter(0..500));
    }
}
