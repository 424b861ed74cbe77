//! Histories in which a flood of increments overtakes a removal whose client has sent no context.

use std::time::Duration;

use coronet_front_end::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext};
use coronet_lsm::env::Env;
use coronet_net::codec::{DeleteBody, PutBody, Request};
use coronet_net::{
    ErrorCode, FrameWriter, Limits, Mutation, Op, Quorum, ReplyFlags, RequestHeader, Status,
};
use coronet_sim_cluster::cluster::world::PARTITIONS;
use coronet_sim_cluster::peer_network::NetworkConditions;

use crate::script::Script;

const KEY: &[u8] = b"key";
/// More than a value has receipts for.
const FLOOD_INCREMENTS: usize = 34;

/// Host 1 issues the increments.
fn increment_field(script: &Script, times: usize, w: Quorum) {
    let value = Mutation::increment(1).at(["field"]).encode();
    let request = Request::Mutate(PutBody { key: KEY, context: &[], value: &value });
    let header = RequestHeader { w, ..RequestHeader::new(Op::Mutate, 0) };
    for _ in 0..times {
        script.expect_ok(1, &request, &header);
    }
}

/// Runs a command on host 0, with a flood after each read of [`KEY`].
fn run_overtaken_command(script: &Script, words: &[&str]) -> String {
    let limits = Limits::default();
    let config = FrontEndConfig { limits, partitions: PARTITIONS };
    let mut front_end = FrontEnd::new(FrontEndProtocol::Resp, config, [1, 2]);
    let now = || script.world.hosts[0].env.wall_micros();
    let bulks: Vec<_> = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    let input = format!("*{}\r\n{}", words.len(), bulks.concat());
    let context = ReadContext { now: now(), writes_are_ordered: false };
    assert_eq!(front_end.read_requests(input.as_bytes(), context), input.len());
    while front_end.has_requests() {
        let requests = front_end.take_requests();
        let first = requests.iter().next().unwrap();
        let (request, _) = first.unpack(&limits).unwrap();
        let mut reply = script.call(0, &request, &RequestHeader::new(request.op(), 0));
        reply.header.request_id = first.packed.header.request_id;
        if matches!(request, Request::Get { key: KEY }) {
            // As in a read during a flood, which finds that the replicas differ.
            reply.header.flags = ReplyFlags::REPAIRED;
            increment_field(script, FLOOD_INCREMENTS, Quorum::ALL);
        }
        let mut replies = Vec::new();
        let mut writer = FrameWriter::reply(&mut replies, &reply.header);
        writer.body().extend_from_slice(&reply.body);
        writer.finish();
        front_end.return_requests(requests, 1);
        front_end.read_replies(&mut replies, now());
    }
    let mut output = Vec::new();
    front_end.drain_output(&mut output);
    String::from_utf8(output).unwrap()
}

#[test]
fn del_and_hdel_succeed_if_increments_overtake_their_read() {
    let script = Script::start();
    script.put(0, b"plain", None);
    for (words, reply) in [
        (&["HDEL", "key", "field"][..], ":1\r\n"),
        (&["EXPIRE", "key", "0"][..], ":1\r\n"),
        (&["DEL", "absent", "plain", "key"][..], ":2\r\n"),
    ] {
        increment_field(&script, 1, Quorum::ALL);
        assert_eq!(run_overtaken_command(&script, words), reply);
        assert!(!script.has_value(KEY), "{words:?}");
    }
    assert!(!script.has_value(b"plain"));
}

/// Sends a removal to host 0, with a flood between the reports and the second step.
fn run_overtaken_second_step(script: &Script, request: &Request<'_>) -> Status {
    let world = &script.world;
    let network = &world.peer_network;
    network.set_conditions(NetworkConditions { delay: 50, late: 0, ..world.normal_conditions });
    let client = script.block_on(script.connect(0));
    increment_field(script, 1, Quorum::ALL);
    // Host 0 lacks an increment at the first step, and then waits for the response of host 2.
    network.cut(1, 0);
    network.cut(2, 0);
    increment_field(script, 1, Quorum(2));
    let header = RequestHeader { w: Quorum::ALL, ..RequestHeader::new(request.op(), 0) };
    let mut replies = client.send(request, &header, None);
    world.sim.run_for(Duration::from_millis(20));
    network.heal_links(&[(1, 0)]);
    increment_field(script, FLOOD_INCREMENTS, Quorum::ALL);
    network.heal_links(&[(2, 0)]);
    world.sim.block_on(replies.recv()).unwrap().header.status
}

#[test]
fn blind_removal_spares_the_increments_that_overtake_its_second_step() {
    let value = Mutation::remove_fields(["field"]).encode();
    let request = Request::Mutate(PutBody { key: KEY, context: &[], value: &value });
    let script = Script::start();
    assert_eq!(run_overtaken_second_step(&script, &request), Status::Error(ErrorCode::InDoubt));
    assert!(script.has_value(KEY));
}

/// Its round reads the replicas, so it has no second step.
#[test]
fn blind_deletion_succeeds_amid_a_flood_of_increments() {
    let request = Request::Delete(DeleteBody { key: KEY, context: &[] });
    assert_eq!(run_overtaken_second_step(&Script::start(), &request), Status::Ok);
}
