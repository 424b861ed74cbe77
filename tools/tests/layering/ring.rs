//! The order of the modules in `ring` and `ring/model`.

use std::collections::{BTreeMap, BTreeSet};

use super::components::{Source, read_crate};

/// A module imports only earlier ones.
const MODEL_ORDER: &str = "bytes hash ids extensions keyspace options causality leaves placement \
    topology feed conditional";
/// Begins with what `ring` exports of `ring/model`.
const RING_ORDER: &str = "coronet_model causality placement quorum keyspace region topology gossip \
    upgrade time collection rpc feed coordinate consensus anti_entropy migrate";

fn find_layer(order: &str, path: &str) -> usize {
    let module = path.split("::").next();
    let place = order.split_whitespace().position(|name| Some(name) == module);
    place.unwrap_or_else(|| panic!("add {path} to the order of its crate"))
}

/// The paths of what the root of the crate exports again, by name.
fn list_exports(root: &Source) -> BTreeMap<String, String> {
    let code = root.code.replace("pub use ", "use crate::");
    let paths = Source { module: String::new(), code }.list_paths().into_iter();
    paths.map(|path| (path.rsplit("::").next().unwrap_or_default().to_owned(), path)).collect()
}

fn is_test(source: &Source) -> bool {
    let is_test_module = |name: &str| name.ends_with("tests") || name == "histories";
    source.module.split("::").any(is_test_module)
}

#[test]
fn modules_of_model_import_only_lower_layers() {
    check_order("ring/model/src", MODEL_ORDER, "causality::dot::Dot");
}

#[test]
fn modules_of_ring_import_only_lower_layers() {
    check_order("ring/src", RING_ORDER, "topology::Topology");
}

/// `exported`: a path that the root of the crate exports again.
fn check_order(dir: &str, order: &str, exported: &str) {
    let sources = read_crate(dir, "");
    let exports = list_exports(sources.iter().find(|it| it.module == "lib").expect("lib.rs"));
    assert!(exports.values().any(|path| path == exported), "{exports:?}");
    let mut wrong = BTreeSet::new();
    for source in sources.iter().filter(|it| it.module != "lib" && !is_test(it)) {
        for path in source.list_paths() {
            let root = path.split("::").next().unwrap_or_default();
            let path = exports.get(root).unwrap_or(&path);
            if find_layer(order, path) > find_layer(order, &source.module) {
                wrong.insert(format!("{} imports {path}", source.module));
            }
        }
    }
    assert!(wrong.is_empty(), "move the shared type down, or let the caller pass it: {wrong:#?}");
}
