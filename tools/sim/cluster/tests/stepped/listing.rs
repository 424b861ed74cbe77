//! What a listing costs a data core, and which partitions a replica lists ahead.

use std::time::Duration;

use coronet_net::codec::{ListBody, ListPage, Request};
use coronet_probe::Bug;
use coronet_ring::rpc::listing::{Chunk, ChunkLimit};
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{Epoch, Horizon, Topology};
use coronet_server::node::{CollectionTask, ControlMessage, CoreMessage, ShardConfig};

use crate::stepped::fence::{SUCCESSOR, begin_move, place_all_partitions, publish_topology};
use crate::stepped::records::assert_only_bug_breaks;
use crate::stepped::support::{NODE, TestNode, build_config, build_partition_request};

const WHOLE_CORE: ChunkLimit = ChunkLimit { keys: 1000, lookahead: 1000 };

fn put_keys(node: &TestNode, count: usize) {
    let conn = node.connect_client(0);
    for n in 0..count {
        conn.put(format!("k{n}").as_bytes(), b"v");
    }
}

fn request_chunk(node: &TestNode, limit: ChunkLimit) -> Chunk {
    let request = build_partition_request(Call::List { prefix: b"k".to_vec(), after: None, limit });
    let Reply::Keys(chunk) = node.send_shard_request(0, request).remove(0) else {
        panic!("no keys")
    };
    chunk
}

fn list_partitions_ahead(chunk: &Chunk) -> Vec<u16> {
    chunk.ahead.iter().flat_map(|section| section.partitions.clone()).collect()
}

#[test]
fn empty_partitions_need_no_scan() {
    let node = TestNode::with(ShardConfig { partitions: 1024, ..build_config(1) });
    put_keys(&node, 3);
    let conn = node.connect_client(0);
    let count_scans = || conn.fetch_stats().get("keyspace.0.scans").unwrap();
    let before = count_scans();
    let list = ListBody { page_limit: 10, credit: 1, prefix: b"k", cursor: b"" };
    let reply = conn.call(&Request::List(list));
    let page = ListPage::decode(&reply.body).unwrap();
    assert_eq!((page.len(), page.cursor().len(), count_scans() - before), (3, 0, 4));
    let chunk = request_chunk(&node, WHOLE_CORE);
    assert_eq!((chunk.count_keys(), chunk.ahead.len(), count_scans() - before), (3, 4, 8));
}

#[test]
fn lookahead_ends_with_the_core_or_at_a_limit() {
    let node = TestNode::new(2);
    put_keys(&node, 100);
    let whole = request_chunk(&node, WHOLE_CORE);
    assert_eq!(list_partitions_ahead(&whole), Vec::from_iter(1..32));
    for keys in 1..12 {
        let cut = request_chunk(&node, ChunkLimit { keys, ..WHOLE_CORE });
        assert_eq!(cut.count_keys(), usize::from(keys));
        for (part, all) in cut.ahead.iter().zip(&whole.ahead) {
            assert_eq!(part.keys.is_complete, part.keys.entries == all.keys.entries);
        }
    }
    let short = request_chunk(&node, ChunkLimit { lookahead: 10, ..WHOLE_CORE });
    assert!(whole.ahead.starts_with(&short.ahead) && (10..20).contains(&short.count_keys()));
    // The largest limit that a coordinator of 4d45d51d sends.
    assert_eq!(request_chunk(&node, ChunkLimit { keys: 10_000, lookahead: 0 }).ahead, []);
}

#[test]
fn lookahead_leaves_out_incomplete_partitions() {
    assert_only_bug_breaks(Bug::LookaheadNotAdmitted, || {
        let node = TestNode::with(ShardConfig { replicas: 3, ..build_config(1) });
        node.pretend_replicas();
        let core = &node.cores[0];
        let restored = CollectionTask::CatchUp(Horizon::default());
        core.on_core_message(CoreMessage::CollectGarbage(restored));
        node.advance_time(Duration::from_secs(2));
        for message in node.take_messages() {
            let CoreMessage::Control(ControlMessage::Rebuild(losses)) = message else { continue };
            for loss in losses.into_iter().filter(|loss| [0, 5, 6].contains(&loss.partition.0)) {
                core.on_core_message(CoreMessage::Rebuilt(loss));
            }
        }
        list_partitions_ahead(&request_chunk(&node, WHOLE_CORE)) == [5, 6]
    });
}

#[test]
fn lookahead_leaves_out_partitions_that_the_node_has_yet_to_fetch() {
    let node = TestNode::new(1);
    let first = Topology::first(place_all_partitions(SUCCESSOR, Epoch(1)));
    publish_topology(&node, &begin_move(&first, NODE));
    assert_eq!(request_chunk(&node, WHOLE_CORE).ahead, []);
}
