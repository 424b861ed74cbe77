//! Checks the architecture: crate dependencies, imports that are limited to some modules, and paths
//! in the documentation.
#![allow(clippy::expect_used)] // a test helper that cannot read the tree has nothing to test

#[path = "layering/client.rs"]
mod client;
#[path = "layering/components.rs"]
mod components;
#[path = "layering/ring.rs"]
mod ring;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const TOP_DIRS: [&str; 10] =
    ["ring/", "lsm/", "net/", "server/", "tools/", "benches/", "perf/", "docs/", "fuzz/", ".ci/"];

/// Each after those that it may depend on.
const LIBRARIES: [&str; 16] = [
    "probe",
    "crc",
    "model",
    "ring",
    "lsm",
    "wire",
    "net",
    "text",
    "front-end",
    "peer",
    "server",
    "backup",
    "relay",
    "sim",
    "sim-cluster",
    "tools",
];

/// Each module of `tools/src` except `cli`, and the other modules that it may import.
const TOOL_IMPORTS: [(&str, &[&str]); 8] = [
    ("common", &[]),
    ("bench", &["common"]),
    ("files", &["common"]),
    ("records", &["common"]),
    ("offline", &["common"]),
    ("lab", &["common", "bench", "fixed_bytes"]),
    ("prove", &["common", "bench"]),
    ("fuzz", &["bench", "files"]),
];

fn find_workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("workspace root")
}

/// Returns the files below `dir` whose names end with `suffix`.
fn find_files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("read directory") {
        let path = entry.expect("entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() && !name.starts_with("target") && !name.starts_with('.') {
            found.extend(find_files(&path, suffix));
        } else if name.ends_with(suffix) {
            found.push(path);
        }
    }
    found
}

/// Path relative to the workspace.
fn to_relative_path(path: &Path) -> String {
    path.strip_prefix(find_workspace_root()).expect("under root").to_string_lossy().into_owned()
}

/// Fails if the code of a file, without its comments, contains one of `words`.
fn assert_code_lacks(file: &Path, words: &[&str], reason: &str) {
    let text = fs::read_to_string(file).expect("read source");
    for (number, line) in text.lines().enumerate() {
        let code = line.split("//").next().unwrap_or_default();
        if let Some(word) = words.iter().find(|word| code.contains(**word)) {
            panic!("{}:{}: `{word}` {reason}", to_relative_path(file), number + 1);
        }
    }
}

fn parse_package(text: &str) -> Option<String> {
    let rest = text.trim_matches('"').strip_prefix("coronet-")?;
    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '-').unwrap_or(rest.len());
    Some(rest[..end].to_owned())
}

/// Returns the `coronet-*` packages that a manifest depends on, including platform-specific and
/// build dependencies, but not those of tests.
fn parse_dependencies(manifest: &str) -> Vec<String> {
    let mut in_table = false;
    let mut found = Vec::new();
    for line in manifest.lines().map(str::trim) {
        if let Some(table) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            // An entry can also be a table of its own: `[dependencies.coronet-x]`.
            let entry = table.rsplit_once("dependencies.");
            let name = entry.and_then(|(_, name)| parse_package(name));
            in_table = table.ends_with("dependencies") && !table.ends_with("dev-dependencies");
            if !table.contains("dev-dependencies") {
                found.extend(name);
            }
        } else if in_table {
            found.extend(parse_package(line));
            // A renamed dependency has `package = "coronet-x"` in its entry.
            let renamed = line.split_once("package").and_then(|(_, value)| value.split_once('"'));
            found.extend(renamed.and_then(|(_, name)| parse_package(name)));
        }
    }
    found
}

#[test]
fn crates_depend_only_on_the_layers_below() {
    let allowed: BTreeMap<&str, (&str, &[&str])> = BTreeMap::from([
        ("probe", ("tools/probe", &[] as &[&str])),
        ("crc", ("lsm/crc", &[])),
        ("model", ("ring/model", &["probe"])),
        ("ring", ("ring", &["probe", "model"])),
        ("lsm", ("lsm", &["probe", "crc"])),
        ("wire", ("net/wire", &["crc", "model"])),
        ("net", ("net", &["model", "wire"])),
        ("text", ("net/text", &["model"])),
        ("front-end", ("net/front_end", &["crc", "ring", "wire", "text"])),
        ("peer", ("net/peer", &["crc", "ring", "wire"])),
        ("script", ("server/script", &[])),
        (
            "server",
            (
                "server",
                &["probe", "crc", "ring", "lsm", "net", "text", "front-end", "peer", "script"],
            ),
        ),
        ("backup", ("tools/backup", &["probe", "ring", "lsm", "net", "text"])),
        ("relay", ("tools/relay", &["probe", "ring", "net", "text", "peer"])),
        ("sim", ("tools/sim/env", &["lsm"])),
        ("sim-cluster", ("tools/sim/cluster", &LIBRARIES[..LIBRARIES.len() - 2])),
        // Without the simulator, which would compile node and engine a second time.
        ("tools", ("tools", &LIBRARIES[..LIBRARIES.len() - 3])),
        ("sim-cli", ("tools/sim/cli", &LIBRARIES)),
        ("benches", ("benches", &["ring", "lsm", "net", "server", "sim"])),
    ]);
    for (name, (dir, may_use)) in allowed {
        let manifest =
            fs::read_to_string(find_workspace_root().join(dir).join("Cargo.toml")).expect(dir);
        for used in parse_dependencies(&manifest) {
            assert!(
                may_use.contains(&used.as_str()),
                "{name} must not depend on coronet-{used}: use only {may_use:?}"
            );
        }
    }
}

#[test]
fn all_forms_of_dependencies_are_recognized() {
    let lines = [
        "[package]\nname=\"x\"\n[dependencies]\ncoronet-server.workspace = true\n",
        "[dependencies.coronet-server]\nworkspace = true\n",
        "[target.'cfg(unix)'.dependencies]\ncoronet-server = { path = \"../server\" }\n",
        "[build-dependencies]\ncoronet-server.workspace = true\n",
        "[dependencies]\nother = { package = \"coronet-server\", path = \"../server\" }\n",
    ];
    for manifest in lines {
        assert_eq!(parse_dependencies(manifest), vec!["server"], "{manifest}");
    }
    let test_dependency = "[dev-dependencies]\ncoronet-sim.workspace = true\n";
    assert_eq!(parse_dependencies(test_dependency), Vec::<String>::new());
}

/// Returns the first segment of each path that leaves a top-level module through the root of its
/// crate. `depth` is the number of modules between the root and the code, 1 for `src/a/mod.rs`.
fn find_root_imports(text: &str, depth: usize) -> Vec<String> {
    let code: Vec<_> = text.lines().filter_map(|line| line.split("//").next()).collect();
    let code = code.join("\n");
    // In a module of tests, `super` is the file itself.
    let outside_tests = code.split("mod tests {").next().unwrap_or_default();
    let to_root = "super::".repeat(depth);
    let paths = code.split("crate::").skip(1).chain(outside_tests.split(&to_root).skip(1));
    paths
        .map(|path| path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect())
        .collect()
}

#[test]
fn nothing_outside_cli_imports_cli_and_tools_import_only_what_is_listed() {
    let sources = find_workspace_root().join("tools/src");
    for file in find_files(&sources, ".rs") {
        let path = file.strip_prefix(&sources).expect("under tools/src").with_extension("");
        let modules: Vec<_> = path.iter().filter_map(|part| part.to_str()).collect();
        let module = modules[0];
        if ["lib", "bin", "cli"].contains(&module) {
            continue;
        }
        let row = TOOL_IMPORTS.iter().find(|(name, _)| *name == module);
        let (_, may_use) = row.unwrap_or_else(|| panic!("add {module} to TOOL_IMPORTS"));
        let depth = modules.iter().filter(|name| **name != "mod").count();
        for used in find_root_imports(&fs::read_to_string(&file).expect("read source"), depth) {
            assert!(
                used == module || may_use.contains(&used.as_str()),
                "{} must not import `crate::{used}`: use only {may_use:?}, one per statement",
                to_relative_path(&file)
            );
        }
    }
}

#[test]
fn all_forms_of_root_imports_are_recognized() {
    assert_eq!(find_root_imports("use crate::cli::exit; // crate::lab", 1), ["cli"]);
    assert_eq!(find_root_imports("use super::super::cli;\nuse super::near;", 2), ["cli"]);
    assert_eq!(find_root_imports("mod tests { use super::*; use crate::cli; }", 1), ["cli"]);
    assert_eq!(find_root_imports("use crate::{cli, lab};", 1), [""]);
}

/// Cargo ignores a file that the `main.rs` of a test program does not declare.
#[test]
fn every_test_file_is_part_of_its_program() {
    let mut programs = find_files(&find_workspace_root(), "main.rs");
    programs.retain(|main| to_relative_path(main).contains("/tests/"));
    assert!(programs.len() > 5, "found {} test programs, expected more than 5", programs.len());
    for main in programs {
        let text = fs::read_to_string(&main).expect("read source");
        for entry in fs::read_dir(main.with_file_name("")).expect("read directory") {
            let path = entry.expect("entry").path();
            let is_module =
                path.extension().is_some_and(|end| end == "rs") || path.join("mod.rs").exists();
            let line = format!("mod {};", path.file_stem().unwrap_or_default().display());
            assert!(
                !is_module || path == main || text.contains(&line),
                "add `{line}` to {}",
                to_relative_path(&main)
            );
        }
    }
}

#[test]
fn only_rt_names_the_runtime() {
    let allowed = ["server/src/rt", "server/tests/releases", "tools/tests/layering.rs"];
    let files = find_files(&find_workspace_root(), ".rs");
    assert!(files.len() > 20, "found {} files, expected more than 20", files.len());
    for file in files {
        if !allowed.iter().any(|path| to_relative_path(&file).starts_with(path)) {
            let words = ["glommio::", "io_uring::", "use glommio", "use io_uring"];
            assert_code_lacks(&file, &words, "is outside server/src/rt: move the code there");
        }
    }
}

#[test]
fn only_clients_name_async_sockets() {
    let pure =
        ["ring/src", "ring/model", "net/src", "net/wire", "net/text", "net/front_end", "net/peer"];
    for dir in pure.into_iter().chain(["lsm/src", "tools/sim/env/src", "server/src/node"]) {
        for file in find_files(&find_workspace_root().join(dir), ".rs") {
            if !to_relative_path(&file).starts_with("net/src/client") {
                let words = ["tokio::", "std::net::Tcp", "std::os::fd"];
                assert_code_lacks(
                    &file,
                    &words,
                    "is in code without I/O: leave sockets to the caller",
                );
            }
        }
    }
}

/// Clippy forbids clocks, threads and files in the crates without I/O. The node shares its crate
/// with the runtime, so this test checks it.
#[test]
fn node_names_no_clock_thread_or_file() {
    let words = ["Instant::now", "SystemTime", "std::thread", "thread_rng", "std::fs", "libc::"];
    for dir in ["server/src/node", "server/src/data_dir"] {
        let files = find_files(&find_workspace_root().join(dir), ".rs");
        assert!(!files.is_empty(), "no files in {dir}");
        files.iter().for_each(|file| {
            assert_code_lacks(file, &words, "is in node code: use the node's environment")
        });
    }
}

/// Returns the repository paths in the inline code of a document, and the targets of its relative
/// links.
fn find_documented_paths(document: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(document).expect("read document");
    let mut paths = Vec::new();
    for line in text.lines() {
        for word in line.split('`').skip(1).step_by(2).flat_map(str::split_whitespace) {
            if TOP_DIRS.iter().any(|dir| word.starts_with(dir)) {
                // `file.rs:12` and `file.rs::function` refer to the file.
                let path = word.split(':').next().unwrap_or_default();
                let path = path.trim_end_matches([',', ';', '.', ')']);
                paths.extend(
                    expand_braces(path).iter().map(|path| find_workspace_root().join(path)),
                );
            }
        }
        for link in line.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let path = link.split('#').next().unwrap_or_default();
            if !path.is_empty() && !path.contains(':') {
                paths.push(document.with_file_name(path));
            }
        }
    }
    paths
}

/// Expands `a/{b,c}.rs` to `a/b.rs` and `a/c.rs`.
fn expand_braces(path: &str) -> Vec<String> {
    let parts = path.split_once('{').and_then(|(start, rest)| Some((start, rest.split_once('}')?)));
    let Some((start, (choices, end))) = parts else { return vec![path.to_owned()] };
    choices.split(',').flat_map(|choice| expand_braces(&format!("{start}{choice}{end}"))).collect()
}

fn is_pattern(component: &str) -> bool {
    component.contains(['*', '<']) || component.contains("...")
}

/// Whether a path exists. Only the directory above a component with `*`, `...` or `<` is checked.
fn is_existing_path(path: &Path) -> bool {
    let parts = path.components();
    parts
        .take_while(|part| !is_pattern(&part.as_os_str().to_string_lossy()))
        .collect::<PathBuf>()
        .exists()
}

#[test]
fn paths_in_the_documentation_exist() {
    let mut documents = find_files(&find_workspace_root().join("docs"), ".md");
    documents.extend(["README.md", "CONTRIBUTING.md"].map(|name| find_workspace_root().join(name)));
    let mut checked = 0;
    let mut missing = BTreeSet::new();
    for document in documents {
        for path in find_documented_paths(&document) {
            checked += 1;
            if !is_existing_path(&path) {
                missing.insert(format!("{}: {}", to_relative_path(&document), path.display()));
            }
        }
    }
    assert!(checked > 100, "found {checked} paths, expected more than 100");
    let missing: Vec<String> = missing.into_iter().collect();
    assert!(
        missing.is_empty(),
        "{} paths are missing, update the documents:\n{}",
        missing.len(),
        missing.join("\n")
    );
}
