//! Which connections the shell should read in batches, and how long reads wait for a replica.

use std::time::Duration;

use coronet_net::RequestHeader;
use coronet_net::codec::{PutBody, Request};
use coronet_server::node::Operation;

use crate::support::{Conn, TestNode, build_config};

const LATENCY: Duration = Duration::from_millis(160);

#[test]
fn connection_rests_only_while_it_is_refused_in_a_flood() {
    let node = TestNode::new(2);
    let (writer, reader) = (node.connect_client(0), node.connect_client(0));
    let measure_rest = |conn: &Conn<'_>| conn.core().shard().unwrap().measure_rest(conn.id);
    let key = &node.find_key(1, 0);
    let count_refusals = |count| {
        for _ in 0..count {
            let header = RequestHeader { deadline_us: 200_000, ..writer.header() };
            writer.send(&header, &Request::Put(PutBody { key, context: &[], value: b"v" }));
        }
        writer.take_replies().len()
    };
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

#[test]
fn refusals_in_a_flood_of_reads_lengthen_a_rest_up_to_the_wait_of_a_read() {
    let node = TestNode::new(2);
    let (flooder, other) = (node.connect_client(0), node.connect_client(0));
    let key = &node.find_key(1, 0);
    let send_reads = |conn: &Conn<'_>, count| {
        for _ in 0..count {
            let header = RequestHeader { deadline_us: 200_000, ..conn.header() };
            conn.send(&header, &Request::Get { key });
        }
        let rest = conn.core().shard().unwrap().measure_rest(conn.id);
        (conn.take_replies().len(), rest.map(|it| it.as_secs_f64() / LATENCY.as_secs_f64()))
    };
    node.tick_after(Duration::from_secs(6));
    send_reads(&flooder, 1);
    node.advance_time(LATENCY);
    while node.deliver_messages() {}
    assert_eq!(flooder.take_replies().len(), 1);

    assert_eq!(send_reads(&flooder, 64), (0, None));
    for (conn, count, share) in [(&flooder, 512, 0.5), (&flooder, 1024, 1.0), (&other, 1, 0.0625)] {
        let (refusals, rest) = send_reads(conn, count);
        assert!(refusals == count && (rest.unwrap() - share).abs() < 0.01, "{refusals} {rest:?}");
    }
}

#[test]
fn read_asks_further_replicas_later_in_a_flood() {
    let mut config = build_config(2);
    config.replicas = 3;
    let node = TestNode::with(config);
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
