//! Idle keyspaces get no sessions, and inventories hide nothing that needs one.

use coronet_net::codec::{
    AdminRequest, DeleteBody, KeyspaceAction, KeyspaceRequest, PutBody, PutReply, Request, Settings,
};
use coronet_net::{Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::KeyspaceId;
use coronet_sim_cluster::cluster::world::PARTITIONS;

use crate::script::{START_TIME, Script, put_scattered_keys};

fn start(bug: Option<Bug>) -> Script {
    Script::start_with_bug("N=3", 3600, bug)
}

fn create_keyspaces(script: &Script, count: usize) -> Vec<KeyspaceId> {
    let create = |n| {
        let name = &format!("idle{n}");
        let mut buffer = Vec::new();
        let settings = Settings::encode([("n", "3")], &mut buffer);
        let request = KeyspaceRequest { action: KeyspaceAction::Create, name, settings };
        script.operate(0, &Request::Keyspace(request));
        KeyspaceId::of(name)
    };
    (0..count).map(create).collect()
}

/// Writes on host 0 with W = 1, and returns the context.
fn write(script: &Script, keyspace: KeyspaceId, request: &Request<'_>) -> Vec<u8> {
    let header = RequestHeader { w: Quorum(1), keyspace, ..RequestHeader::new(request.op(), 0) };
    let reply = script.call(0, request, &header);
    assert_eq!(reply.header.status, Status::Ok);
    PutReply::decode(&reply.body).unwrap().context.to_vec()
}

fn put(script: &Script, keyspace: KeyspaceId, key: &[u8]) -> Vec<u8> {
    write(script, keyspace, &Request::Put(PutBody { key, context: &[], value: b"v" }))
}

fn leave_tombstone(script: &Script, keyspace: KeyspaceId, key: &[u8]) {
    let context = &put(script, keyspace, key);
    write(script, keyspace, &Request::Delete(DeleteBody { key, context }));
}

fn sum_counters(script: &Script, name: &str) -> u64 {
    (0..3).map(|host| script.read_counter(host, name)).sum()
}

/// Only host 0 gets the writes: its power fails before it stores hints.
fn write_without_hints(script: &mut Script, write: impl FnOnce(&Script)) {
    script.cut_off(0);
    write(script);
    script.while_stopped(&[0], |_| {});
    script.heal();
}

/// Seeded bugs exist only with debug assertions.
fn assert_holds_only_without(bug: Bug, holds: impl Fn(Option<Bug>) -> bool) {
    assert!(holds(None));
    assert!(!cfg!(debug_assertions) || !holds(Some(bug)), "{bug:?} goes unnoticed");
}

#[test]
fn only_the_partition_with_a_deletion_gets_sessions() {
    let mut script = start(None);
    let keyspaces = create_keyspaces(&script, 6);
    keyspaces[..3].iter().for_each(|keyspace| drop(put(&script, *keyspace, b"kept")));
    script.world.run_for(START_TIME * 3);
    let before = sum_counters(&script, "cluster.repair_sessions");
    leave_tombstone(&script, keyspaces[0], b"gone");
    script.settle();
    assert_eq!(sum_counters(&script, "node.keys_collected"), 3);
    // Each replica fetches from the two others. A round that meets the writes in flight adds a
    // walk of their keyspace.
    let sessions = sum_counters(&script, "cluster.repair_sessions") - before;
    assert!((6..=6 + 3 * 16).contains(&sessions), "{sessions}");
}

#[test]
fn missed_write_in_a_long_idle_keyspace_is_repaired_once() {
    assert_holds_only_without(Bug::OldTotalsReported, |bug| {
        let mut script = start(bug);
        let keyspace = create_keyspaces(&script, 3)[1];
        script.world.run_for(START_TIME * 3);
        write_without_hints(&mut script, |script| drop(put(script, keyspace, b"key")));
        let sessions = sum_counters(&script, "cluster.repair_sessions");
        script.world.run_for(START_TIME * 3);
        sum_counters(&script, "cluster.repair_keys_repaired") >= 2
            && sum_counters(&script, "cluster.repair_sessions") == sessions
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
    assert_eq!(sum_counters(&script, "node.keys_collected"), 3 * 6 * 16);
}

#[test]
fn missed_tombstones_are_fetched_over_several_pages() {
    for bug in [Bug::InventoryNotAwaited, Bug::GarbageNotFetched] {
        assert_holds_only_without(bug, |bug| {
            // Rounds would spread the tombstones, too.
            let mut script = Script::start_configured("N=3", 3600, bug, |host| {
                host.settings_mut().repair_rate = 0;
            });
            let keyspaces = miss_tombstones(&mut script);
            let has_copy = |host: usize, keyspace, key| {
                let node = script.world.directory.borrow()[host].clone().unwrap();
                let copy = script.world.sim.block_on(node.fetch_copy(PARTITIONS, keyspace, &[key]));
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
            script.operate(
                first,
                &Request::Admin(AdminRequest::Repair { keyspace: "", is_full: false }),
            );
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
        script.cut_off(1);
        script.world.run_for(START_TIME * 3);
        put_scattered_keys(&script);
        script.heal();
        sum_counters(&script, "node.leftovers_deleted") > 0
    });
}
