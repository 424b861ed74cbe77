//! Which connections the shell should read in batches, and how long reads wait for a replica.

use std::time::Duration;

use coronet_net::RequestHeader;
use coronet_net::codec::{PutBody, Request};
use coronet_server::node::Operation;

use crate::stepped::support::{Conn, TestNode, build_config};
use crate::support::build_put;

const LATENCY: Duration = Duration::from_millis(160);

#[test]
fn connection_rests_only_while_it_is_refused_in_a_flood() {
    let node = TestNode::new(2);
    let (writer, reader) = (node.connect_client(0), node.connect_client(0));
    let measure_rest = |conn: &Conn<'_>| conn.shard().measure_rest(conn.id);
    let key = &node.find_key(1, 0);
    let count_refusals = |count| send_requests(&writer, &build_put(key, b"v"), count);
    node.tick_after(Duration::from_secs(6));
    assert_eq!(count_refusals(1), 0);
    node.advance_time(LATENCY);
    for _ in 0..10 {
        node.deliver_messages();
        node.advance_time(Duration::from_millis(1));
    }
    assert_eq!(writer.take_replies().len(), 1);

    assert_eq!((count_refusals(74), measure_rest(&writer)), (10, None));
    assert_eq!(count_refusals(100), 100);
    assert_eq!(measure_rest(&writer).unwrap().as_millis(), LATENCY.as_millis() / 16);
    reader.get(&node.find_key(0, 0));
    assert_eq!(measure_rest(&reader), None);
    node.tick_after(Duration::from_millis(250));
    assert_eq!(measure_rest(&writer), None);
}

/// Returns how many were refused.
fn send_requests(conn: &Conn<'_>, request: &Request<'_>, count: u32) -> u32 {
    for _ in 0..count {
        conn.send(&RequestHeader { deadline_us: 200_000, ..conn.header() }, request);
    }
    conn.take_replies().len() as u32
}

/// The admitted requests take `latency`, and the next ones are refused in a flood. A later HELLO would end it.
fn start_flood(node: &TestNode, request: &Request<'_>, latency: Duration) {
    let conn = node.connect_client(0);
    node.tick_after(Duration::from_secs(6));
    conn.send(&conn.header(), request);
    node.advance_time(latency);
    for _ in 0..10 {
        node.deliver_messages();
        node.advance_time(Duration::from_micros(100));
    }
    assert_eq!(conn.take_replies().len(), 1);
    assert_eq!(send_requests(&conn, request, 200), 136);
}

/// Returns the rest after the batch, in milliseconds.
fn charge_batch(conn: &Conn<'_>, time: Duration, resting: usize) -> u128 {
    let shard = conn.shard();
    let debt = shard.charge_batch(conn.id, time, resting);
    let rest = shard.measure_rest(conn.id).unwrap();
    assert!(debt == rest || (debt < rest && rest <= Duration::from_millis(20)), "{debt:?}");
    (rest.as_micros() + 100) / 1000
}

#[test]
fn time_of_refusals_lengthens_a_rest_up_to_the_wait_of_an_admitted_request_and_a_second() {
    for (is_write, latency, shortest, longest) in
        [(false, LATENCY, 10, 160), (true, LATENCY, 10, 160), (true, 10 * LATENCY, 20, 1000)]
    {
        let node = TestNode::new(2);
        let key = &node.find_key(1, 0);
        let put = Request::Put(PutBody { key, context: &[], value: b"v" });
        let request = &if is_write { put } else { Request::Get { key } };
        let (flooder, other) = (node.connect_client(0), node.connect_client(0));
        start_flood(&node, request, latency);
        for (conn, count, resting, expected) in [
            (&flooder, 500, 2, 32),
            (&flooder, 250, 8, 32 + 64),
            (&flooder, 1000, 100, longest),
            (&other, 1, 100, shortest),
        ] {
            assert_eq!(send_requests(conn, request, count), count);
            let rest = charge_batch(conn, Duration::from_micros(count.into()), resting);
            assert!(rest.abs_diff(expected) <= 1, "{is_write} {count}: {rest}");
        }
    }
}

#[test]
fn served_requests_lengthen_no_rest_and_refused_uploads_at_most_to_400_ms() {
    let mut config = build_config(2);
    config.limits.max_value_bytes = 60 << 10;
    config.limits.max_buffered_bytes = 256 << 10;
    let node = TestNode::with(config);
    let key = &node.find_key(1, 0);
    let put = |value| Request::Put(PutBody { key, context: &[], value });
    let (mixed, uploaders) = (node.connect_client(0), [(); 5].map(|()| node.connect_client(0)));
    start_flood(&node, &put(b"v"), 10 * LATENCY);

    assert_eq!(send_requests(&mixed, &put(b"v"), 10), 10);
    send_requests(&mixed, &Request::Ping(b""), 30);
    assert_eq!(charge_batch(&mixed, Duration::from_millis(4), 1), 32);

    for conn in &uploaders {
        conn.send_bytes(&conn.encode(&put(&[7; 60_000]), 1)[..1000]);
    }
    assert_eq!(charge_batch(&uploaders[4], Duration::from_secs(1), 1), 400);
}

#[test]
fn read_asks_further_replicas_later_in_a_flood() {
    let node = TestNode::configured(2, |config| config.replicas = 3);
    let conn = node.connect_client(0);
    let (local, remote) = (&node.find_key(0, 0), &node.find_key(1, 0));
    let send_read = |key, deadline_us| {
        let mut header = RequestHeader { deadline_us, ..conn.header() };
        header.consistency.monotonic = true;
        conn.send(&header, &Request::Get { key });
    };
    let measure_failover = |deadline_us| {
        send_read(local, deadline_us);
        let Operation::Get { request, .. } = node.take_coordinated().remove(0).operation else {
            panic!("no read");
        };
        (request.failover_at + u64::from(deadline_us) - request.deadline + 500) / 1000
    };
    node.tick_after(Duration::from_secs(6));
    send_read(remote, 200_000);
    node.advance_time(LATENCY);
    while node.deliver_messages() {}
    assert_eq!(conn.take_replies().len(), 1);
    node.pretend_replicas();

    assert_eq!(measure_failover(5_000_000), 100);
    (0..100).for_each(|_| send_read(remote, 200_000));
    assert!(!conn.take_replies().is_empty());
    assert_eq!(u128::from(measure_failover(1_800_000)), 3 * LATENCY.as_millis());
    assert_eq!(measure_failover(5_000_000), 5000 / 4);
}
