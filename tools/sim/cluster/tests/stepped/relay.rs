//! What a data core reports to the relay of another region.

use coronet_ring::KeyspaceId;
use coronet_ring::region::message::RelayRequest;
use coronet_ring::rpc::{Call, Reply};

use crate::stepped::support::{TestNode, build_partition_request};

fn list_expiring_keyspaces(node: &TestNode) -> Vec<KeyspaceId> {
    let list = Call::Relay(RelayRequest::ListJournal { cursor: Vec::new() });
    match node.send_shard_request(0, build_partition_request(list)).pop() {
        Some(Reply::KeyPage(page)) => page.expiring,
        other => panic!("expected a page, got {other:?}"),
    }
}

#[test]
fn persistent_value_that_gets_an_expiry_marks_its_keyspace() {
    let node = TestNode::new(1);
    let conn = node.connect_redis(0);
    assert_eq!(conn.exchange_text("INCR visits\r\n"), ":1\r\n");
    assert!(list_expiring_keyspaces(&node).is_empty());
    assert_eq!(conn.exchange_text("EXPIRE visits 3600\r\n"), ":1\r\n");
    assert_eq!(list_expiring_keyspaces(&node), [KeyspaceId::DEFAULT]);
}
