//! Histories in which a restored or damaged disk meets a wrong clock or further losses.

use coronet_net::codec::{AdminRequest, Request};

use crate::script::{Script, build_keys};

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
