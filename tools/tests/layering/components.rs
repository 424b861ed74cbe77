//! The shape of the shard and the control core: who imports whom, and who owns what.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::{find_files, find_workspace_root};

/// Each module of a folder, and the others in that folder that it may import.
type ImportTable = &'static [(&'static str, &'static [&'static str])];

const SHARD: ImportTable = &[
    ("config", &[]),
    ("engine_key", &[]),
    ("error", &[]),
    ("completion", &[]),
    ("object_view", &[]),
    ("request", &[]),
    ("context", &[]),
    ("store", &["context"]),
    ("maintenance", &["context", "store"]),
    ("replica", &["context", "store"]),
    ("connections", &["context", "store"]),
    ("requests", &["context", "store", "connections"]),
    ("intake", &["context", "store", "connections", "requests"]),
];

const CLUSTER: ImportTable = &[
    ("config", &[]),
    ("peers", &[]),
    ("coordination", &["peers"]),
    ("shared_secret", &["peers"]),
    ("membership", &["peers", "coordination"]),
    ("schema", &["peers", "coordination", "membership"]),
    ("repair", &["peers", "coordination", "membership"]),
    ("regions", &["peers", "coordination", "membership"]),
    ("commands", &["coordination", "membership"]),
    ("discovery", &["coordination", "membership"]),
    ("loaded_scripts", &["coordination", "membership", "discovery"]),
];

const REPAIR: ImportTable = &[
    ("session", &[]),
    ("copies", &[]),
    ("runner", &[]),
    ("rounds", &[]),
    ("transfer", &[]),
    ("rebuild", &[]),
    ("directed", &[]),
    ("collection", &[]),
    ("handoff", &[]),
    ("cleanup", &[]),
];

const MAX_FILES_WITH_METHODS: usize = 4;

/// A file of a crate, without its comments and tests.
pub(super) struct Source {
    /// Such as `node::shard::store`.
    pub module: String,
    pub code: String,
}

impl Source {
    pub fn is_in(&self, folder: &str) -> bool {
        self.module == folder || find_child(&self.module, folder).is_some()
    }

    /// The paths that begin with `crate` or `super`, from the root of the crate. A group in braces
    /// yields one path per member.
    pub fn list_paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for (at, _) in self.code.match_indices("crate::").chain(self.code.match_indices("super::"))
        {
            if !self.code[..at].ends_with("::") {
                let module: Vec<_> = self.module.split("::").collect();
                expand_path(&self.code[at..], module, &mut paths);
            }
        }
        paths
    }

    /// The types that have an `impl` block without a trait.
    fn list_implemented_types(&self) -> impl Iterator<Item = String> {
        self.code.split("\nimpl").skip(1).filter_map(|block| {
            let head = block.split('{').next()?.replace("->", "");
            let mut depth = 0;
            let outside_generics = head.chars().filter(|c| {
                depth += i32::from(*c == '<') - i32::from(*c == '>');
                depth == 0 && *c != '>'
            });
            let head: String = outside_generics.collect();
            let mut words = head.split_whitespace();
            let name = words.next()?.rsplit("::").next()?;
            (words.next() != Some("for")).then(|| name.to_owned())
        })
    }
}

fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the text after the path.
fn expand_path<'a>(text: &'a str, mut path: Vec<&'a str>, paths: &mut Vec<String>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = rest.trim_start_matches([',', ' ', '\n']);
            if let Some(after) = rest.strip_prefix('}') {
                return after;
            }
            rest = expand_path(rest, path.clone(), paths);
            rest = rest.trim_start_matches(|c| c != ',' && c != '}');
        }
    }
    let (name, rest) = text.split_at(text.find(|c| !is_name(c)).unwrap_or(text.len()));
    match name {
        "crate" => path.clear(),
        "super" => drop(path.pop()),
        name => path.push(name),
    }
    if let Some(rest) = rest.strip_prefix("::") {
        return expand_path(rest, path, paths);
    }
    paths.push(path.join("::"));
    rest
}

fn find_child<'a>(path: &'a str, folder: &str) -> Option<&'a str> {
    path.strip_prefix(folder)?.strip_prefix("::")?.split("::").next()
}

fn read_sources(folder: &str) -> Vec<Source> {
    read_crate("server/src", folder)
}

pub(super) fn read_crate(dir: &str, folder: &str) -> Vec<Source> {
    let root = find_workspace_root().join(dir);
    let sources = find_files(&root, ".rs").into_iter().map(|file| {
        let path = file.strip_prefix(&root).expect("in the crate").with_extension("");
        let module = path.to_string_lossy().trim_end_matches("/mod").replace('/', "::");
        let text = fs::read_to_string(&file).expect("read source");
        let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        let code: Vec<_> = lines.filter_map(|line| line.split("//").next()).collect();
        Source { module, code: code.join("\n") }
    });
    let sources: Vec<_> = sources
        .filter(|it| (folder.is_empty() || it.is_in(folder)) && !it.module.ends_with("::tests"))
        .collect();
    assert!(!sources.is_empty(), "no files in {folder}");
    sources
}

/// All modules may import `shared`. Those in `wiring`, and the folder's `mod.rs`, may import all.
fn check_imports(folder: &str, table: ImportTable, shared: &[&str], wiring: &[&str]) {
    let mut wrong = BTreeSet::new();
    for source in read_sources(folder) {
        let own = find_child(&source.module, folder).filter(|own| !wiring.contains(own));
        let Some(own) = own else { continue };
        let row = table.iter().find(|(name, _)| *name == own);
        let (_, may_use) = row.unwrap_or_else(|| panic!("add {own} to the table of {folder}"));
        for path in source.list_paths() {
            let is_allowed =
                |used| used == own || may_use.contains(&used) || shared.contains(&used);
            if !find_child(&path, folder).is_none_or(is_allowed) {
                wrong.insert(format!("{} imports {path}", source.module));
            }
        }
    }
    assert!(wrong.is_empty(), "imports must point down, let the caller pass the fact: {wrong:#?}");
}

#[test]
fn components_of_the_shard_import_only_lower_rows() {
    let plain_data = ["config", "engine_key", "error", "completion", "object_view", "request"];
    check_imports("node::shard", SHARD, &plain_data, &["clients", "messages"]);
}

#[test]
fn components_of_the_control_core_import_only_lower_rows() {
    let wiring = ["handle", "primary", "report", "secondary"];
    check_imports("node::cluster", CLUSTER, &["config"], &wiring);
}

#[test]
fn planners_of_repair_do_not_import_each_other() {
    check_imports("node::cluster::repair", REPAIR, &["session", "copies"], &["dispatch"]);
}

#[test]
fn components_see_neither_their_owner_nor_the_other_kind_of_core() {
    let owners = ["Shard", "ShardInner", "Cluster", "ClusterState"];
    let cores = [("node::shard", SHARD, "cluster"), ("node::cluster", CLUSTER, "shard")];
    for (folder, table, other) in cores {
        for source in read_sources(folder) {
            let own = find_child(&source.module, folder);
            let is_component = table.iter().any(|(name, _)| Some(*name) == own);
            for path in source.list_paths() {
                let is_owner = path.split("::").any(|name| owners.contains(&name));
                let is_wrong =
                    find_child(&path, "node") == Some(other) || (is_component && is_owner);
                assert!(!is_wrong, "{} must not import {path}", source.module);
            }
        }
    }
}

#[test]
fn only_the_store_can_write_to_the_engine() {
    let can_write = |source: &Source| {
        let code = source.code.replace("OpenKeyspace", "");
        ["Engine<", "Engine::", "Keyspace<", "WriteBatch", ".writable("]
            .iter()
            .any(|word| code.contains(word))
    };
    let writers: Vec<_> = read_sources("node::shard").into_iter().filter(can_write).collect();
    assert!(writers.iter().any(|source| source.module == "node::shard::store::write"));
    for source in writers {
        let module = &source.module;
        assert!(source.is_in("node::shard::store"), "{module}: use a reader or a method of Store");
    }
}

#[test]
fn components_have_only_private_fields() {
    let shard = "Context Store Handoff Cleanup Collector DamageRepair AdminTasks Replica Connections \
                 Requests Intake";
    let cluster = "Lanes Coordination Membership Schema Repair Regions Commands";
    for (folder, names) in [("node::shard", shard), ("node::cluster", cluster)] {
        let sources = read_sources(folder);
        for name in names.split(' ') {
            let head = format!("struct {name}");
            let mut bodies = sources.iter().flat_map(|source| source.code.split(&head).skip(1));
            let body = bodies.find(|body| !body.starts_with(is_name)).expect(&head);
            let fields = body.split("\n}").next().unwrap_or_default();
            assert!(!fields.contains(" pub ") && !fields.contains(" pub("), "{head}{fields}");
        }
    }
}

#[test]
fn no_struct_has_methods_in_more_than_four_files() {
    let mut files = BTreeMap::<String, BTreeSet<String>>::new();
    for source in read_sources("") {
        for name in source.list_implemented_types() {
            files.entry(name).or_default().insert(source.module.clone());
        }
    }
    assert!(files["Store"].len() > 1);
    files.retain(|_, modules| modules.len() > MAX_FILES_WITH_METHODS);
    assert!(files.is_empty(), "a type is missing, or two have one name: {files:#?}");
}

#[test]
fn all_forms_of_paths_and_impl_blocks_are_recognized() {
    let code = "use crate::a::{b as x, c::{D, E},\n};\nfn f() { super::super::g::h(); }\n\
                impl<F: Fn() -> Vec<u8>> super::A<F> {}\nimpl Drop for B {}\nimpl C {}";
    let source = Source { module: "m::n::o".to_owned(), code: code.to_owned() };
    assert_eq!(source.list_paths(), ["a::b", "a::c::D", "a::c::E", "m::g::h", "m::n::A"]);
    assert_eq!(Vec::from_iter(source.list_implemented_types()), ["A", "C"]);
}
