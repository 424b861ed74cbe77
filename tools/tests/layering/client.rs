//! What a user of the client library compiles.

use std::collections::BTreeSet;
use std::process::Command;

use super::find_workspace_root;

/// Build scripts compile or find C code through one of these.
const C_BUILDERS: [&str; 3] = ["cc", "cmake", "pkg-config"];

/// The client and all packages that its build needs.
fn list_packages(options: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--frozen", "--package=coronet-net", "--edges=no-dev", "--prefix=none"]);
    let output = tree.args(options).current_dir(find_workspace_root()).output().expect("run cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8_lossy(&output.stdout);
    lines.lines().filter_map(|line| line.split(' ').next()).map(String::from).collect()
}

#[test]
fn client_compiles_no_crate_of_the_server() {
    let mut ours = list_packages(&["--all-features"]);
    ours.retain(|name| name.starts_with("coronet"));
    let expected = ["coronet-crc", "coronet-model", "coronet-net", "coronet-probe", "coronet-wire"];
    assert_eq!(Vec::from_iter(ours), expected);
}

#[test]
fn client_needs_c_only_for_tls() {
    let needs_c = |options| C_BUILDERS.iter().any(|name| list_packages(options).contains(*name));
    assert!(needs_c(&[]), "TLS is a default feature, and aws-lc is written in C");
    assert!(!needs_c(&["--no-default-features"]), "make the dependency part of the feature `tls`");
}
