//! What a finished scan knows of the keys after its range.

use crate::engine_support::{TestEngine, open_engine, write_batch};
use coronet_lsm::{Options, ScanRange, WriteBatch};
use coronet_probe::{Bug, Watch};
use coronet_sim::Sim;

async fn find_bound(engine: &TestEngine, prefix: &str) -> Option<String> {
    let mut scan = engine.scan(ScanRange::prefix(prefix.as_bytes())).await.unwrap();
    while scan.next().await.unwrap().is_some() {}
    scan.bound_later_keys().map(|key| String::from_utf8(key.to_vec()).unwrap())
}

/// The bounds after `prefixes`, in a tree with two SSTables and a memtable.
fn find_bounds(options: Options, prefixes: &[&str]) -> String {
    let sim = Sim::new(1);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open_engine(&env, options).await;
        for keys in [["c1", "g1"], ["m1", "p1"], ["j1", "t1"]] {
            engine.flush().await.unwrap();
            let mut batch = WriteBatch::new();
            keys.iter().for_each(|key| batch.put(key.as_bytes(), b"value"));
            write_batch(&env, &engine, &batch).await;
        }
        let mut bounds = Vec::new();
        for prefix in prefixes {
            bounds.push(find_bound(&engine, prefix).await.unwrap_or("none".to_owned()));
        }
        bounds.join(" ")
    })
}

#[test]
fn bound_is_the_next_key_of_any_sstable_or_memtable() {
    let find = || find_bounds(Options::tiny(), &["a", "c", "g", "j", "m", "p", "t"]);
    let expected = "c1 g1 j1 m1 p1 t1 none";
    assert_eq!(find(), expected);
    let _watch = Watch::start(Some(Bug::LaterTablesIgnored));
    assert_eq!(find() != expected, coronet_probe::AVAILABLE);
}

#[test]
fn bound_skips_no_key_of_an_sstable_that_its_filter_excludes() {
    assert_eq!(find_bounds(Options { filter_prefix_bytes: 1, ..Options::tiny() }, &["d"]), "e");
}
