//! Histories in which a restored or damaged disk meets a wrong clock or further losses.

use coronet_net::codec::{AdminRequest, Request};

use crate::script::{START_TIME, Script, build_keys};

const HOUR_MICROS: i64 = 3_600_000_000;

#[test]
fn restored_node_with_a_slow_clock_retains_the_writes_of_its_later_actors() {
    let mut script = Script::start();
    let table = script.fill_table("filler");
    let context = script.put(0, b"deleted", None);
    let copy = script.copy_disk(0);
    script.delete(0, b"deleted", &context);
    script.settle();
    script.cut_off(0);
    script.world.hosts[0].env.set_wall_offset(-HOUR_MICROS);
    script.restore_disk(0, &copy);
    script.damage(&table);
    script.operate(0, &Request::Admin(AdminRequest::AcceptLoss));
    assert!(script.read_counter(0, "node.incarnation_renewals") > 0);
    let key = &build_keys("key", 1)[0];
    script.put(0, key, None);
    script.heal();
    assert!(script.has_value(key));
    assert!(!script.has_value(b"deleted"));
}

#[test]
fn deleted_values_stay_away_if_two_replicas_are_restored_and_the_third_has_other_damage() {
    let mut script = Script::start_without_stale_nodes();
    let table = script.fill_table("filler");
    let keys = build_keys("key", 3);
    let [lasting, on_both, on_one] = &keys[..] else { unreachable!() };
    script.put(0, lasting, None);
    let first = script.put(0, on_both, None);
    let earlier = script.copy_disk(1);
    let second = script.put(0, on_one, None);
    let later = script.copy_disk(2);
    script.delete(0, on_both, &first);
    script.delete(0, on_one, &second);
    script.settle();
    script.cut_off(0);
    script.damage(&table);
    script.operate(0, &Request::Admin(AdminRequest::AcceptLoss));
    script.while_stopped(&[1, 2], |world| {
        world.hosts[1].env.disk().restore(&earlier);
        world.hosts[2].env.disk().restore(&later);
    });
    // Hosts 1 and 2 find host 0 incomplete, and then have only each other as a source.
    for host in [2, 1, 0] {
        script.world.peer_network.heal(script.world.normal_conditions);
        script.cut_off(host);
        script.world.run_for(START_TIME * 3);
    }
    script.heal();
    assert_eq!([lasting, on_both, on_one].map(|key| script.has_value(key)), [true, false, false]);
    assert!(table.0.iter().all(|key| script.has_value(key)));
}
