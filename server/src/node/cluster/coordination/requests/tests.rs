use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::quorum::{Peer, QuorumMode, QuorumSize, ReplicaSet};
use coronet_ring::rpc::CallKind;
use coronet_ring::{CoreId, Epoch, Subpartition};

use super::*;
use crate::node::cluster::coordination::BACKGROUND_RPC_TIMEOUT;
use crate::node::{ConnId, PendingReply, ReplyAddress};

struct ThreeReplicas;

impl ReplicaLookup for ThreeReplicas {
    fn partitions(&self) -> u32 {
        1
    }

    fn splits(&self) -> u8 {
        0
    }

    fn replicas(&self, _: Subpartition) -> ReplicaSet {
        let peer = |node| Peer { node: NodeId(node), rack: 0, alive: true };
        let replicas = (1..=3).map(peer).collect();
        ReplicaSet { replicas, ..ReplicaSet::default() }
    }
}

fn start_get(requests: &mut Coordinators, bytes: usize) -> u64 {
    let get = GetRequest {
        quorum: QuorumSize::Quorum,
        mode: QuorumMode::Strict,
        monotonic: false,
        deadline: 1_000,
        hedge_at: 1_000,
        failover_at: 1_000,
    };
    let partition = PartitionId(0);
    let replicas = ThreeReplicas.replicas(Subpartition::whole(partition));
    let get = Coordinator::Get(GetCoordinator::start(get, &replicas, &[], &mut Vec::new()));
    let (core, arrived) = (CoreId(0), Nanos(0));
    let (waiter, route, tag) = Default::default();
    let to = ReplyAddress {
        core,
        waiter,
        conn: ConnId(0),
        request_id: 0,
        op: 0,
        arrived,
        cost: 0,
        route,
        tag,
    };
    let reply_to = Box::new(ClientReply::without_values(PendingReply::new(to, 0, core, Epoch(0))));
    let info = RequestInfo {
        cycle: Cycle(0),
        topology: None,
        leaf: None,
        can_pass: false,
        reply_to: Some(reply_to),
        keyspace: KeyspaceId::DEFAULT,
        n: 3,
        partition,
        key: b"k".to_vec(),
        deadline: 1_000,
    };
    let id = requests.next_request_id();
    requests.insert(id, info, get, bytes);
    id
}

#[test]
fn finished_requests_release_their_bytes() {
    let mut requests = Coordinators::new(ControlId::PRIMARY);
    let first = start_get(&mut requests, MAX_RUNNING_BYTES - 100);
    assert!(!requests.has_room_for(1), "the client waits for its reply");
    requests.take_reply_address(first);
    assert!(requests.has_room_for(100) && !requests.has_room_for(101));
    // The response of a replica also counts.
    let response = Reply::Copy(Some(vec![0; 60]));
    let input = Input::Response { from: NodeId(1), partition: PartitionId(0), response };
    requests.handle_input(first, input, &ThreeReplicas, Nanos(1));
    assert!(requests.has_room_for(40) && !requests.has_room_for(41));
    let second = start_get(&mut requests, 40);
    assert!(!requests.has_room_for(1));
    requests.finish_request(first);
    requests.finish_request(second);
    assert!(requests.has_room_for(MAX_RUNNING_BYTES), "a large request is accepted alone");
    assert_eq!((requests.bytes, requests.unanswered_bytes), (0, 0));
    start_get(&mut requests, MAX_UNANSWERED_BYTES - 10);
    assert!(requests.has_room_for(10) && !requests.has_room_for(11));
}

#[test]
fn read_is_busy_if_its_copy_does_not_fit() {
    let mut requests = Coordinators::new(ControlId::PRIMARY);
    let large = start_get(&mut requests, MAX_RUNNING_BYTES - 100);
    let small = start_get(&mut requests, 0);
    let mut respond = |bytes| {
        let response = Reply::Copy(Some(vec![0; bytes]));
        let input = Input::Response { from: NodeId(1), partition: PartitionId(0), response };
        requests.handle_input(small, input, &ThreeReplicas, Nanos(1))
    };
    assert!(!respond(100).contains(&Effect::Done));
    let busy = CoordinationError::Refused(ReplicaError::Busy);
    let reply = Effect::Reply(RequestOutcome::Failed(busy));
    assert_eq!(respond(1), [reply, Effect::Done]);
    requests.finish_request(small);
    requests.finish_request(large);
    assert_eq!(requests.bytes, 0);
}

fn add_rpc(requests: &mut Coordinators, node: u128, purpose: RpcPurpose) -> u64 {
    requests.add_rpc(PendingRpc { node: NodeId(node), purpose, sent_at: Nanos(0) })
}

#[test]
fn pending_rpcs_end_with_their_request() {
    let mut requests = Coordinators::new(ControlId::PRIMARY);
    let me = NodeId(9);
    let id = start_get(&mut requests, 10);
    let purpose = |id| RpcPurpose::Request { id, partition: PartitionId(0), kind: CallKind::Read };
    let rpcs = [1, 2].map(|node| add_rpc(&mut requests, node, purpose(id)));
    let before = Nanos(999_000);
    assert_eq!((requests.find_due_requests(before), requests.next_tick()), (vec![], Some(1_000)));
    assert!(requests.admit_response(rpcs[0], NodeId(1), me));
    assert!(!requests.admit_response(rpcs[0], NodeId(2), me), "sent to another node");
    let deadline = Nanos(1_000_000);
    assert_eq!(requests.find_due_requests(deadline), [id]);
    let effects = requests.handle_input(id, Input::Tick, &ThreeReplicas, deadline);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Done)), "{effects:?}");
    requests.finish_request(id);
    assert_eq!((requests.len(), requests.rpcs.len(), requests.next_tick()), (0, 0, None));
    assert!(!requests.admit_response(rpcs[1], NodeId(2), me));
    assert_eq!(requests.counters().rpcs_in_flight, 0);
    assert_eq!(requests.counters().late_responses, 2);
}

#[test]
fn background_rpc_without_a_response_times_out() {
    let mut requests = Coordinators::new(ControlId::PRIMARY);
    let id = start_get(&mut requests, 10);
    add_rpc(
        &mut requests,
        1,
        RpcPurpose::Request { id, partition: PartitionId(0), kind: CallKind::Read },
    );
    add_rpc(&mut requests, 1, RpcPurpose::FireAndForget);
    let check = RpcPurpose::KeyspaceCheck { keyspace: KeyspaceId::DEFAULT, core: CoreId(0) };
    add_rpc(&mut requests, 2, check);
    let timeout = Nanos(0).after(BACKGROUND_RPC_TIMEOUT);
    assert!(requests.take_expired_rpcs(Nanos(timeout.0 - 1)).is_empty());
    assert_eq!(requests.take_expired_rpcs(timeout).len(), 2);
    assert_eq!(requests.rpcs.len(), 1, "the request still waits");
}

#[test]
fn read_gets_no_large_copy_while_the_others_hold_192_mib() {
    for (held, bytes, is_refused) in
        [(192 << 20, 1 << 20, false), (193 << 20, 1 << 20, true), (193 << 20, 1000, false)]
    {
        let mut requests = Coordinators::new(ControlId::PRIMARY);
        let (_, read) = (start_get(&mut requests, held), start_get(&mut requests, 0));
        let response = Reply::Copy(Some(vec![0; bytes]));
        let (from, partition) = (NodeId(1), PartitionId(0));
        let input = Input::Response { from, partition, response };
        let effects = requests.handle_input(read, input, &ThreeReplicas, Nanos(1));
        assert_eq!(effects.contains(&Effect::Done), is_refused);
    }
}
