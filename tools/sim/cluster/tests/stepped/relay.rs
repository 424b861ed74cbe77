//! What a data core reports to the relay of another region.

use coronet_net::front_end::FrontEndProtocol;
use coronet_ring::region::message::RelayRequest;
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{Cycle, KeyspaceId, PartitionId};
use coronet_server::node::{ConnKind, ShardRequest};

use crate::stepped::support::TestNode;

fn list_expiring_keyspaces(node: &TestNode) -> Vec<KeyspaceId> {
    let request = ShardRequest {
        rpc_id: 1,
        keyspace: KeyspaceId::DEFAULT,
        partition: PartitionId(0),
        key: Vec::new(),
        deadline: None,
        topology: u64::MAX,
        cycle: Cycle(0),
        request: Call::Relay(RelayRequest::ListJournal { cursor: Vec::new() }),
    };
    match node.send_shard_request(0, request).pop() {
        Some(Reply::KeyPage(page)) => page.expiring,
        other => panic!("expected a page, got {other:?}"),
    }
}

#[test]
fn persistent_value_that_gets_an_expiry_marks_its_keyspace() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, ConnKind::FrontEnd(FrontEndProtocol::Resp));
    assert_eq!(conn.exchange_text("INCR visits\r\n"), ":1\r\n");
    assert!(list_expiring_keyspaces(&node).is_empty());
    assert_eq!(conn.exchange_text("EXPIRE visits 3600\r\n"), ":1\r\n");
    assert_eq!(list_expiring_keyspaces(&node), [KeyspaceId::DEFAULT]);
}
