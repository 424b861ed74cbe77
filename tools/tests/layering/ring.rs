//! The order of the modules in `ring`.

use std::collections::{BTreeMap, BTreeSet};

use super::components::{Source, read_crate};

/// A module may import its own row and those above it in this table. The longest matching path
/// decides.
const LAYERS: [&str; 11] = [
    // Identifiers and units, wherever they are defined.
    "bytes hash ids extensions coordinate::Micros coordinate::quorum::QuorumSize \
     gossip::keyspace::KeyspaceId collection::cycles::Cycle",
    "causality data_types collection::garbage collection::retired",
    "anti_entropy::leaves",
    "placement",
    // The state of the cluster.
    "gossip topology upgrade region collection time",
    // Messages and outcomes: plain data.
    "coordinate::message coordinate::quorum coordinate::outcome coordinate::lookahead \
     coordinate::preface coordinate::delta feed::log feed::position feed::is_copy_logged \
     feed::coordinator::FeedCluster anti_entropy::message anti_entropy::log anti_entropy::inventory \
     consensus::message consensus::operation consensus::register consensus::codec",
    "rpc",
    // State machines.
    "coordinate",
    "feed",
    "consensus",
    "anti_entropy",
];

fn find_layer(path: &str) -> usize {
    let names = LAYERS.iter().enumerate();
    let names = names.flat_map(|(row, names)| names.split_whitespace().map(move |it| (it, row)));
    let matching = names.filter(|(name, _)| format!("{path}::").starts_with(&format!("{name}::")));
    let longest = matching.max_by_key(|(name, _)| name.len());
    longest.unwrap_or_else(|| panic!("add {path} to LAYERS")).1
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
fn modules_of_ring_import_only_lower_layers() {
    let sources = read_crate("ring/src", "");
    let exports = list_exports(sources.iter().find(|it| it.module == "lib").expect("lib.rs"));
    assert_eq!(exports["Topology"], "topology::Topology");
    let mut wrong = BTreeSet::new();
    // Any module may export an old name, and `legacy` may use any module.
    for source in
        sources.iter().filter(|it| it.module != "lib" && !it.is_in("legacy") && !is_test(it))
    {
        for path in source.list_paths().into_iter().filter(|path| !path.starts_with("legacy")) {
            let root = path.split("::").next().unwrap_or_default();
            let path = exports.get(root).unwrap_or(&path);
            if find_layer(path) > find_layer(&source.module) {
                wrong.insert(format!("{} imports {path}", source.module));
            }
        }
    }
    assert!(wrong.is_empty(), "move the shared type down, or let the caller pass it: {wrong:#?}");
}
