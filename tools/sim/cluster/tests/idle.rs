//! Idle keyspaces get no sessions, and inventories hide nothing that needs one.

use coronet_net::codec::{AdminRequest, DeleteBody, KeyspaceAction, PutReply, Request};
use coronet_net::{Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::KeyspaceId;
use coronet_sim_cluster::cluster::world::PARTITIONS;

use crate::script::{START_TIME, Script, put_scattered_keys};
use crate::support::{assert_holds_only_without, build_put};

fn start(bug: Option<Bug>) -> Script {
    Script::start_with_bug("N=3", 3600, bug)
}

fn create_keyspaces(script: &Script, count: usize) -> Vec<KeyspaceId> {
    let create = |n| {
        let name = &format!("idle{n}");
        let create = script.send_keyspace(0, KeyspaceAction::Create, name, &[("n", "3")]);
        assert_eq!(script.block_on(create).header.status, Status::Ok);
        KeyspaceId::of(name)
    };
    (0..count).map(create).collect()
}

/// Writes on host 0 with W = 1, and returns the context.
fn write(script: &Script, keyspace: KeyspaceId, request: &Request<'_>) -> Vec<u8> {
    let header = RequestHeader { w: Quorum(1), keyspace, ..RequestHeader::new(request.op(), 0) };
    PutReply::decode(&script.expect_ok(0, request, &header)).unwrap().context.to_vec()
}

fn put(script: &Script, keyspace: KeyspaceId, key: &[u8]) -> Vec<u8> {
    write(script, keyspace, &build_put(key, b"v"))
}

fn leave_tombstone(script: &Script, keyspace: KeyspaceId, key: &[u8]) {
    let context = &put(script, keyspace, key);
    write(script, keyspace, &Request::Delete(DeleteBody { key, context }));
}

/// Only host 0 gets the writes: its power fails before it stores hints.
fn write_without_hints(script: &mut Script, write: impl FnOnce(&Script)) {
    script.cut_off(0);
    write(script);
    script.while_stopped(&[0], |_| {});
    script.heal();
}

#[test]
fn only_the_partition_with_a_deletion_gets_sessions() {
    let mut script = start(None);
    let keyspaces = create_keyspaces(&script, 6);
    keyspaces[..3].iter().for_each(|keyspace| drop(put(&script, *keyspace, b"kept")));
    script.world.run_for(START_TIME * 3);
    let before = script.sum_counter("cluster.repair_sessions");
    leave_tombstone(&script, keyspaces[0], b"gone");
    script.settle();
    assert_eq!(script.sum_counter("node.keys_collected"), 3);
    // Each replica fetches from the two others. A round that meets the writes in flight adds a
    // walk of their keyspace.
    let sessions = script.sum_counter("cluster.repair_sessions") - before;
    assert!((6..=6 + 3 * 16).contains(&sessions), "{sessions}");
}

#[test]
fn missed_write_in_a_long_idle_keyspace_is_repaired_once() {
    assert_holds_only_without(Bug::OldTotalsReported, |bug| {
        let mut script = start(bug);
        let keyspace = create_keyspaces(&script, 3)[1];
        script.world.run_for(START_TIME * 3);
        write_without_hints(&mut script, |script| drop(put(script, keyspace, b"key")));
        let sessions = script.sum_counter("cluster.repair_sessions");
        script.world.run_for(START_TIME * 3);
        script.sum_counter("cluster.repair_keys_repaired") >= 2
            && script.sum_counter("cluster.repair_sessions") == sessions
    });
}

fn miss_tombstones(script: &mut Script) -> Vec<KeyspaceId> {
    let keyspaces = create_keyspaces(script, 6);
    write_without_hints(script, |script| {
        for keyspace in &keyspaces {
            (0..16).for_each(|key| leave_tombstone(script, *keyspace, &[key]));
        }
    });
    keyspaces
}

#[test]
fn missed_tombstones_are_collected_everywhere() {
    let mut script = start(None);
    miss_tombstones(&mut script);
    assert_eq!(script.sum_counter("node.keys_collected"), 3 * 6 * 16);
}

#[test]
fn missed_tombstones_are_fetched_over_several_pages() {
    for bug in [Bug::InventoryNotAwaited, Bug::GarbageNotFetched] {
        assert_holds_only_without(bug, |bug| {
            // Rounds would spread the tombstones, too.
            let mut script = Script::start_without_repair(bug);
            let keyspaces = miss_tombstones(&mut script);
            let has_copy = |host: usize, keyspace, key| {
                let node = script.transport(host);
                let copy = script.block_on(node.fetch_copy(PARTITIONS, keyspace, &[key]));
                copy.unwrap().is_some()
            };
            (0..3)
                .all(|host| keyspaces.iter().all(|id| (0..16).all(|key| has_copy(host, *id, key))))
        });
    }
}

#[test]
fn replica_without_an_inventory_is_not_equal() {
    assert_holds_only_without(Bug::MissingTotalsCountAsEqual, |bug| {
        let mut script = start(bug);
        let first = (0..3).min_by_key(|host| script.find_node(*host)).unwrap();
        let repair = |script: &mut Script| {
            let repair = AdminRequest::Repair { keyspace: "", is_full: false };
            script.operate(first, &Request::Admin(repair));
            script.world.run_for(START_TIME * 3);
            ["cluster.replicas_equal_at", "cluster.repair_requested_unequal"]
                .map(|name| script.read_counter(first, name))
        };
        assert!(matches!(repair(&mut script), [(1..), 0]));
        script.cut_off((first + 1) % 3);
        let [equal_at, unequal] = repair(&mut script);
        unequal > 0 && repair(&mut script)[0] == equal_at
    });
}

#[test]
fn fallback_copies_in_a_long_idle_keyspace_are_deleted() {
    assert_holds_only_without(Bug::ChangedKeyspaceNotSearched, |bug| {
        let mut script = Script::start_with_bug("N=2, Sloppy", 3600, bug);
        script.isolate(1);
        put_scattered_keys(&script);
        script.heal();
        script.sum_counter("node.leftovers_deleted") > 0
    });
}
