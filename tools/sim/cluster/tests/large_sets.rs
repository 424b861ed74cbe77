//! The cost of one member of a large set, on three nodes.
#![cfg(debug_assertions)]

use std::time::Duration;

use coronet_lsm::inspect::{WalContent, check_segment_contents};
use coronet_net::codec::{GetReply, PutBody, Request, SelectiveGet};
use coronet_net::{Mutation, Op, Quorum, RequestHeader, TypedValue};
use coronet_probe::{Bug, Mark, Watch};
use coronet_ring::data_types::{DataType, Selection};
use coronet_sim_cluster::Reply;

use crate::script::Script;

const KEY: &[u8] = b"set";
const MOMENT: Duration = Duration::from_millis(100);

fn add_members(script: &Script, members: impl Iterator<Item = u8>, w: Quorum) {
    let value = &Mutation::add_members(members.map(|member| [member])).encode();
    let request = Request::Mutate(PutBody { key: KEY, context: &[], value });
    let header = RequestHeader { w, ..RequestHeader::new(Op::Mutate, 0) };
    script.expect_ok(0, &request, &header);
}

fn decode_members(reply: &Reply) -> Vec<u8> {
    let found = GetReply::decode(&reply.body).unwrap();
    let value = found.iter().find_map(|sibling| sibling.decode_typed_value());
    let Some(TypedValue::Set(members)) = value else { return Vec::new() };
    members.into_iter().flatten().collect()
}

fn select_member(script: &Script, host: usize, member: u8, r: Quorum) -> Vec<u8> {
    let get = SelectiveGet { key: KEY, selection: &Selection::encode(DataType::Set, [[member]]) };
    let header = RequestHeader { r, ..RequestHeader::new(Op::Get, 0) };
    decode_members(&script.block_on(async {
        let client = script.connect(host).await;
        let encode = |header: &_, out: &mut _| get.start_frame(header, out).finish();
        client.send_encoded(&header, encode).recv().await.unwrap()
    }))
}

fn count_stored_members(script: &Script, host: usize) -> usize {
    decode_members(&script.get(host, KEY, Quorum(1))).len()
}

#[test]
fn read_returns_only_the_selected_member_and_needs_no_coordinator() {
    let script = Script::start_without_stale_nodes();
    add_members(&script, 0..100, Quorum::ALL);
    let watch = Watch::start(None);
    for r in [1, 2, 3].map(Quorum) {
        assert_eq!(select_member(&script, 1, 7, r), [7]);
        assert!(select_member(&script, 1, 100, r).is_empty());
    }
    assert_eq!(watch.marks().get(&Mark::FastReply), Some(&4));
}

/// Of two states under one dot the greater bytes win, so an excerpt would replace 256 members.
#[test]
fn read_that_meets_an_older_copy_repairs_it_with_the_whole_set() {
    for (host, bug) in [(0, None), (2, None), (0, Some(Bug::ExcerptRepairsReplica))] {
        let mut script = Script::start_without_stale_nodes();
        add_members(&script, 1..=255, Quorum::ALL);
        script.world.hosts[2].env.hang_disk(MOMENT);
        add_members(&script, 0..1, Quorum(2));
        let watch = Watch::start(bug);
        assert_eq!(select_member(&script, host, 0, Quorum::ALL), [0]);
        script.world.run_for(3 * MOMENT);
        assert!(watch.marks().contains_key(&Mark::Promoted));
        assert_eq!(count_stored_members(&script, 2) == 256, bug.is_none());
    }
}

#[test]
fn each_replica_logs_patches_and_replays_them() {
    let mut script = Script::start_without_stale_nodes();
    add_members(&script, 0..60, Quorum::ALL);
    (60..70).for_each(|member| add_members(&script, member..=member, Quorum::ALL));
    for (host, machine) in script.world.hosts[..3].iter().enumerate() {
        let disk = machine.env.disk();
        let mut short_patches = 0;
        for path in
            disk.files().iter().filter(|path| path.extension().is_some_and(|it| it == "wal"))
        {
            check_segment_contents(&disk.read_raw(path).unwrap(), |content| {
                short_patches += u32::from(
                    matches!(content, WalContent::Patch { patch, .. } if patch.len() < 400),
                );
            });
        }
        assert!(short_patches >= 5, "{short_patches} on host {host}");
    }
    script.while_stopped(&[0, 1, 2], |_| ());
    assert_eq!([0, 1, 2].map(|host| count_stored_members(&script, host)), [70; 3]);
}
