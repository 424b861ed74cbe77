//! Deadlines, syncs and measured latencies.

use super::*;

#[test]
fn expired_request_is_not_applied() {
    let node = TestNode::new(2);
    let conn = node.connect_client(0);
    let key = node.find_key(1, 0);
    let header = RequestHeader { deadline_us: 1000, ..conn.header() };
    conn.send(&header, &build_put(&key, b"late"));
    node.advance_time(Duration::from_millis(2)); // in the queue between the cores
    node.settle();
    assert_eq!(conn.take_replies()[0].status(), Status::Error(ErrorCode::DeadlineExceeded));
    assert_eq!(conn.get(&key).status(), Status::NotFound);
}

#[test]
fn write_is_in_doubt_if_its_deadline_passes_before_the_sync() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    let header = RequestHeader { deadline_us: 1, ..conn.header() };
    conn.send(&header, &build_put(b"k", b"v"));
    node.tick_after(Duration::from_nanos(1500));
    let reply = conn.take_replies().remove(0);
    assert_eq!(reply.status(), Status::Error(ErrorCode::InDoubt));
    assert!(reply.header.flags.contains(ReplyFlags::IN_DOUBT));
    node.settle();
    assert!(conn.take_replies().is_empty(), "exactly one reply");
    assert_eq!(decode_values(&conn.get(b"k")), [b"v"], "it was applied later");
}

#[test]
fn write_without_deadline_is_in_doubt_after_the_commit_timeout() {
    let node =
        TestNode::configured(1, |config| config.live.commit_timeout = Duration::from_micros(15));
    let conn = node.connect_client(0);
    conn.send_put(b"k", b"v");
    node.tick_after(Duration::from_nanos(500));
    assert!(conn.take_replies().is_empty());
    node.tick_after(Duration::from_micros(15));
    assert_eq!(conn.take_replies().remove(0).status(), Status::Error(ErrorCode::InDoubt));
    node.settle();
    assert!(conn.take_replies().is_empty(), "exactly one reply");
    assert_eq!(decode_values(&conn.get(b"k")), [b"v"], "it was applied later");
}

#[test]
fn durable_write_is_acknowledged_after_the_sync() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    conn.send_put(b"k", b"v");
    assert!(conn.take_replies().is_empty());
    assert_eq!(conn.core().in_flight(), 1);
    node.settle();
    assert_eq!(conn.take_replies().len(), 1);
    assert_eq!(conn.core().in_flight(), 0);
}

#[test]
fn writes_wait_for_a_disk_read_of_their_key_in_order() {
    let mut config = build_config(1);
    config.live.blind_writes = BlindWrites::Siblings;
    config.engine.cache_bytes = 4096;
    let node = TestNode::with(config);
    let conn = node.connect_client(0);
    conn.put(b"key", b"first");
    // Move the key into an SSTable and its block out of the small cache.
    for n in 0..400_u32 {
        conn.send_put(format!("fill{n}").as_bytes(), &[n as u8; 500]);
        if n % 20 == 0 {
            node.settle();
        }
    }
    node.settle();
    conn.take();
    for value in [b"a", b"b", b"c"] {
        conn.send_put(b"key", value);
    }
    assert_eq!(conn.core().in_flight(), 3);
    node.settle();
    assert!(conn.take_replies().iter().all(|reply| reply.status() == Status::Ok));
    let expected = [b"first".to_vec(), b"a".to_vec(), b"b".to_vec(), b"c".to_vec()];
    assert_eq!(decode_values(&conn.get(b"key")), expected);
}

/// Sums the buckets of an operation up to a latency.
fn count_within(stats: &StatsReply, op: &str, within_micros: u64) -> u64 {
    let prefix = format!("latency.{op}.upto_");
    let buckets = stats.counters.iter().filter_map(|(name, count)| {
        let last = name.strip_prefix(&prefix)?.strip_suffix("_micros")?;
        Some((last.parse::<u64>().unwrap(), *count))
    });
    buckets.filter(|(last, _)| *last <= within_micros).map(|(_, count)| count).sum()
}

#[test]
fn latencies_span_arrival_to_send_per_operation() {
    let node = TestNode::new(2);
    let conn = node.connect_client(0);
    let own = node.find_key(0, 1);
    let other = node.find_key(1, 1);
    // Two replies that are not sent for a while.
    for key in [&own, &other] {
        conn.send(&conn.header(), &Request::Get { key });
    }
    while node.deliver_messages() {}
    node.advance_time(Duration::from_millis(7));
    assert_eq!(conn.take_replies().len(), 2);
    // A reply that is sent at once.
    conn.send(&conn.header(), &Request::Get { key: &own });
    assert_eq!(conn.take_replies().len(), 1);
    let mut list = KeyListBuf::new();
    assert!(list.push(&own) && list.push(&other));
    conn.call(&Request::MultiGet(list.as_list()));
    for key in [&own, &other] {
        conn.put(key, b"v");
    }
    conn.call(&Request::Delete(DeleteBody { key: &other, context: b"" }));

    let stats = node.connect_client(1).fetch_stats();
    for (op, count) in [("get", 3), ("multi_get", 1), ("put", 2), ("delete", 1), ("list", 0)] {
        assert_eq!(stats.get(&format!("latency.{op}.count")), Some(count), "{op}");
        assert_eq!(count_within(&stats, op, u64::MAX), count, "{op}");
    }
    assert_eq!(count_within(&stats, "get", 6_999), 1);
    assert_eq!(count_within(&stats, "get", 7_000 * 5 / 4), 3);
    assert!(stats.get("latency.get.p50_micros").unwrap() >= 7_000);
}

#[test]
fn listing_over_expired_keys_returns_a_cursor_before_its_deadline() {
    let node = TestNode::new(2);
    let conn = node.connect_client(1);
    for n in 0..10 {
        let header = RequestHeader { expiry: Some(coronet_ring::Expiry(1)), ..conn.header() };
        conn.send(&header, &build_put(&node.find_key(0, n), b"v"));
    }
    node.settle();
    assert!(conn.take_replies().iter().all(|reply| reply.status() == Status::Ok));
    let list = ListBody { page_limit: 10, credit: 1, prefix: b"", cursor: b"" };
    conn.send(&RequestHeader { deadline_us: 1000, ..conn.header() }, &Request::List(list));
    node.advance_time(Duration::from_micros(600)); // in the queue between the cores
    node.settle();
    let reply = conn.take_replies().remove(0);
    assert_eq!(reply.header.owner.0, 0, "the page ends among the keys of the first core");
    assert!(!ListPage::decode(&reply.body).unwrap().cursor().is_empty());
}
