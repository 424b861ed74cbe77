//! What a data core tells a consumer about a feed log that it has lost, and what it serves while a
//! feed is switched on.

use coronet_net::Status;
use coronet_ring::keyspace::DEFAULT_NAME;
use coronet_ring::rpc::feed_log::{ChunkEnd, LogChunk, LogOffset, LogRead, LogStart};
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{Cycle, Horizon, KeyspaceId, PartitionId};
use coronet_server::node::{CollectionTask, CoreMessage, ShardConfig, ShardRequest};

use crate::stepped::support::{TestNode, build_config, build_definition, build_partition_request};

const FEED: (&str, &str) = ("feed", "1MiB");

/// Starts a node with an empty disk, whose control core rebuilds nothing.
fn start_with_feed(is_new_node: bool) -> TestNode {
    let node = TestNode::with(ShardConfig { is_new_node, ..build_config(1) });
    define_default(&node, 1, &[FEED]);
    node.advance_time(std::time::Duration::from_secs(1));
    node
}

fn define_default(node: &TestNode, version: u64, options: &[(&str, &str)]) {
    node.cores[0].on_core_message(build_definition(DEFAULT_NAME, version, options));
}

fn send_request(node: &TestNode, request: Call) -> Option<Reply> {
    let request = ShardRequest { cycle: Cycle(9), ..build_partition_request(request) };
    node.send_shard_request(0, request).pop()
}

fn read_log(node: &TestNode, offset: LogOffset) -> LogChunk {
    let log = PartitionId(0);
    let read = LogRead { log, start: LogStart::At(offset), prefix: Vec::new(), max_bytes: 1000 };
    match send_request(node, Call::ReadFeed(read)) {
        Some(Reply::FeedChunk(chunk)) => *chunk,
        other => panic!("expected a chunk, got {other:?}"),
    }
}

#[test]
fn consumer_that_has_read_nothing_notices_a_replaced_disk_once() {
    assert_eq!(read_log(&start_with_feed(true), LogOffset::default()).end, ChunkEnd::Head);

    let replaced = start_with_feed(false);
    let first = read_log(&replaced, LogOffset::default());
    assert_eq!(first.end, ChunkEnd::Rewound);
    replaced.connect_client(0).put(b"k", b"v");
    let second = read_log(&replaced, first.next);
    assert_eq!((second.end, second.entries.len()), (ChunkEnd::Head, 1));
}

#[test]
fn restored_disk_leaves_a_gap_but_a_replaced_one_does_not() {
    for (is_restored, end) in [(true, ChunkEnd::Gap), (false, ChunkEnd::Head)] {
        let node = start_with_feed(is_restored);
        let offset = read_log(&node, LogOffset::default()).next;
        let task = CollectionTask::CatchUp(Horizon { cycle: Cycle(9), ..Horizon::default() });
        node.cores[0].on_core_message(CoreMessage::CollectGarbage(task));
        node.advance_time(std::time::Duration::from_secs(1));
        assert_eq!(read_log(&node, offset).end, end);
    }
}

#[test]
fn write_is_served_while_a_feed_is_switched_on() {
    let node = TestNode::new(1);
    define_default(&node, 1, &[]);
    node.settle();
    let conn = node.connect_client(0);
    define_default(&node, 2, &[FEED]);
    assert_eq!(conn.put(b"k", b"v").header.status, Status::Ok);
}

#[test]
fn switch_to_linearizable_is_confirmed_once_it_is_stored_and_no_earlier_definition_undoes_it() {
    let node = TestNode::new(1);
    let is_confirmed = || {
        let response = send_request(&node, Call::DescribeKeyspace).unwrap();
        match response {
            Reply::Counters(flags) => flags[0].1 > 0,
            other => panic!("expected counters, got {other:?}"),
        }
    };
    define_default(&node, 1, &[FEED]);
    define_default(&node, 2, &[FEED, ("linearizable", "yes")]);
    assert!(!is_confirmed());
    let keyspace = KeyspaceId::DEFAULT;
    node.cores[0].on_core_message(CoreMessage::DefinitionStored { keyspace, version: 2 });
    assert!(is_confirmed());
    node.settle();
    assert!(is_confirmed());
}
