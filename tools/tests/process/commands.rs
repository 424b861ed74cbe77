//! Rules for all commands of `coronet`: an option is honored or refused, an empty value is refused,
//! a loss needs consent, exit code 0 means done, and new files are closed to other users.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;

use regex::Regex;

use crate::cluster::Cluster;
use crate::support::{Server, build_command, find_free_addresses};
use crate::{expect_exit, run_line, split_words, start_node};

/// A line for each command that `--help` lists. Paths are relative to a scratch directory.
const HARMLESS: &str = "\
    put other v; get other; mget other; delete other; mutate count increment; ls; watch --once --position-file position; \
    shell; status; ring; route other; ping; stats; top --once; scrub --now; repair; compact; \
    cluster create; cluster plan; cluster commit; cluster status; cluster cancel; cluster refound; cluster upgrade; \
    cluster detach absent --name test; cluster standalone absent; \
    region add west 127.0.0.1:1; region status; region relay; dev add; dev kill 2; dev start 2; \
    keyspace create new; keyspace set new --r 1; keyspace ls; config get; config set log.level info; \
    debug bundle --out bundle.tar.gz; debug find-key 0123456789abcdef; certs create certs --client ann; certs show certs/ca.crt; \
    user --file users add ann; user --file users grant ann read; user --file users revoke ann read; \
    user --file users passwd ann; user --file users retire ann; user --file users ls; user --file users rm ann; \
    checkpoint create one; checkpoint ls; checkpoint rm one; \
    backup create backups second; backup follow backups; backup ls backups; backup verify backups; \
    backup rm backups second; \
    quorum what-if --seconds 1; doctor --listen 127.0.0.1:0; completions bash; man pages; \
    sst dump absent; sst stats absent; sst verify absent; blob dump absent; wal dump absent; manifest dump absent; \
    datadir dump absent; datadir verify absent; load tree --acked journal; verify tree; \
    lab check --out absent; trace record empty --seconds 0.1; trace show trace; trace replay trace; sim --help; \
    bench --requests 10 --connections 1 --keys 10 --html bench.html; bench compare absent absent; bench page absent; \
    export exported.jsonl; import records.jsonl";
/// Each of these would drop or hide a part of [`read_stored_data`], or needs `--yes` for its cost.
const LOSSES: &str = "\
    truncate carts; keyspace drop carts; keyspace set carts --compaction fifo(max=0); keyspace set carts --lww; \
    keyspace set carts --feed off; keyspace set carts --feed 1MiB; restore backups --overwrite; \
    import replacement.jsonl; \
    load changed; trace replay trace --load; quorum what-if --seconds 1 --prefix kept/; \
    bench --load-only --connections 1 --keys 10 --prefix kept/ --key-size 17; \
    accept-loss; cluster finish; region remove west; prove --data 1MiB";
/// These have `--yes` for a loss that needs a cluster or a repository in a certain state. The tests
/// of that state expect the question.
const RARE_LOSSES: &str = "\
    cluster commit; cluster refound; cluster upgrade; cluster detach; cluster standalone; region add; \
    backup rm";
/// Each of these was to act on something, and its selection matches nothing. `NOBODY` is an address
/// without a node.
const UNDONE: &str = "\
    put absent v --if-present; get absent; mutate absent touch --ttl 5; ring --leave NOBODY; \
    repair absent; compact absent; truncate absent --yes; accept-loss --yes; \
    cluster plan --leave NOBODY; cluster commit; cluster commit --leave NOBODY; cluster cancel; \
    cluster finish --yes; cluster detach hollow --name test --yes; cluster standalone hollow --yes; \
    region add west NOBODY --yes; region remove west --yes; dev add; dev kill 9; dev start 9; \
    keyspace set absent --r 1; keyspace drop absent --yes; config get absent; config set absent 1; \
    debug find-key 0123456789abcdef; certs show empty; checkpoint rm absent; \
    user --file users grant absent read; user --file users revoke ann write; user --file users passwd absent; \
    user --file users retire ann; user --file users rm absent; \
    backup ls hollow; backup verify backups absent; backup rm backups absent; \
    restore backups absent; restore backups --only absent; restore backups --prefix absent; \
    export none.jsonl --prefix absent; import empty; \
    sst dump empty; sst stats empty; sst verify empty; blob dump empty; wal dump empty; manifest dump empty; \
    datadir dump empty; datadir verify hollow; load hollow; verify hollow; verify tree --acked empty; \
    lab check --out hollow; trace record trace --seconds 0.1; trace show empty; trace replay empty; \
    sim --seeds 5..5; bench compare empty empty; bench page empty";
/// Each of these is a query whose answer is "none", or asks for a state that already holds.
const DONE_WITH_NOTHING: &str = "\
    ls absent; mget absent; watch absent --oldest --once; route absent; checkpoint ls; region status; \
    cluster plan; delete absent; mutate absent remove member; truncate default --yes; \
    cluster commit --rebalance; cluster refound --yes; cluster upgrade --yes";
/// They create something, or concern a whole machine, node or cluster.
const WITHOUT_SELECTION: &str = "\
    shell; status; ping; stats; top; scrub; cluster create; cluster status; region relay; keyspace create; \
    keyspace ls; debug bundle; certs create; user add; user ls; checkpoint create; backup create; \
    backup follow; quorum what-if; doctor; completions; man; prove";
/// They serve until they are stopped.
const ENDLESS: [&str; 2] = ["region relay", "backup follow"];

fn list_lines() -> impl Iterator<Item = &'static str> {
    HARMLESS.split("; ").chain(LOSSES.split("; "))
}

fn has_line(lines: &str, command: &str) -> bool {
    let mut lines = lines.split("; ").map(|line| line.replace(" --file users", "") + " ");
    lines.any(|line| line.starts_with(&format!("{command} ")))
}

/// Each command and each group of commands with its `--help`, starting with `coronet` itself.
fn list_helps() -> &'static [(String, String)] {
    static HELPS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| fetch_helps(""));
    &HELPS
}

fn fetch_helps(parent: &str) -> Vec<(String, String)> {
    let help = run_line("", format!("help {parent}").trim_end());
    let section = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let names = section.take_while(|line| !line.is_empty()).filter(|it| !it.starts_with("   "));
    let names = names.filter_map(|line| line.split_whitespace().next()).filter(|it| *it != "help");
    let children = names.flat_map(|name| fetch_helps(format!("{parent} {name}").trim_start()));
    [vec![(parent.to_owned(), help.clone())], children.collect()].concat()
}

fn list_commands() -> impl Iterator<Item = &'static str> {
    list_helps().iter().filter(|it| !it.1.contains("\nCommands:")).map(|it| it.0.as_str())
}

/// The first group of each match.
fn find_in_help<'a>(help: &'a str, pattern: &Regex) -> Vec<&'a str> {
    pattern.captures_iter(help).map(|found| found.get(1).unwrap().as_str()).collect()
}

struct Site<Nodes> {
    scratch: tempfile::TempDir,
    addr: String,
    _nodes: Nodes,
}

impl Site<Server> {
    fn start() -> Self {
        let (scratch, server) = start_node();
        Site { scratch, addr: server.addr.clone(), _nodes: server }.fill()
    }
}

impl<Nodes: Sync> Site<Nodes> {
    /// The keyspace `carts` has a feed and siblings, a key that is newer than its backup, and keys
    /// that generators of load would write.
    fn fill(self) -> Self {
        for dir in ["tree", "changed/kept", "hollow/empty"] {
            fs::create_dir_all(self.path().join(dir)).unwrap();
        }
        for (name, text) in [
            ("tree/file", "text"),
            ("changed/kept/new", "text"),
            ("empty", ""),
            ("records.jsonl", r#"{"key":"other","value":"v"}"#),
            ("replacement.jsonl", r#"{"key":"kept/new","value":"v"}"#),
        ] {
            fs::write(self.path().join(name), text).unwrap();
        }
        let lines = "keyspace create carts --feed 8MiB; put kept/new old; backup create backups; \
            put kept/new new; put lab:0 live; put kept/000000000003 live; put kept/coronet-what-if/3 live; \
            config set write.blind siblings; put kept/two a; put kept/two b";
        lines.split("; ").for_each(|line| self.expect_success(line));
        std::thread::scope(|scope| {
            let recording = scope.spawn(|| self.run("trace record trace --requests 1"));
            while !recording.is_finished() {
                self.run("get other");
            }
        });
        self
    }

    fn expect_success(&self, line: &str) {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
    }

    fn path(&self) -> &Path {
        self.scratch.path()
    }

    /// As a script of a user whose files are open to all.
    fn run(&self, line: &str) -> Output {
        let seconds = if ENDLESS.iter().any(|it| line.starts_with(it)) { "1" } else { "120" };
        let mut command = Command::new("sh");
        command.args(["-c", r#"umask 0; echo ls | timeout "$@""#, "sh", seconds]);
        command.arg(env!("CARGO_BIN_EXE_coronet")).args(split_words(line)).stdin(Stdio::null());
        let keyspace = if line.starts_with("restore") { "default" } else { "carts" };
        command.env("CORONET_ADDR", &self.addr).env("CORONET_KEYSPACE", keyspace);
        command.current_dir(self.path()).output().unwrap()
    }

    fn read_stored_data(&self) -> String {
        let changes = String::from_utf8(self.run("watch --oldest --once").stdout).unwrap();
        let values = self.run("mget kept/new kept/two lab:0").stdout;
        let changes = String::from_iter(changes.lines().filter(|line| line.contains("kept/")));
        changes + str::from_utf8(&values).unwrap()
    }
}

#[test]
fn every_command_has_a_line_here() {
    assert!(list_commands().any(|it| it == "cluster commit"));
    for command in list_commands() {
        assert!(has_line(HARMLESS, command) || has_line(LOSSES, command), "{command}");
        let selections = [UNDONE, DONE_WITH_NOTHING, WITHOUT_SELECTION];
        assert!(selections.iter().any(|lines| has_line(lines, command)), "{command}");
    }
    let yes = Regex::new(r"(?m)^ +--yes\s|\[alias(es)?: --yes").unwrap();
    let asking = Vec::from_iter(list_helps().iter().filter(|it| yes.is_match(&it.1)));
    assert!(asking.iter().any(|it| it.0 == "cluster finish"));
    for (command, _) in asking {
        assert!(has_line(LOSSES, command) || has_line(RARE_LOSSES, command), "{command}");
    }
}

#[test]
fn every_command_refuses_empty_arguments_options_and_variables() {
    let scratch = tempfile::tempdir().unwrap();
    let [nobody] = find_free_addresses();
    let build = |command: &str, rest: &[&str]| {
        let mut built = build_command(&nobody, &Vec::from_iter(command.split_whitespace()));
        built.args(rest).current_dir(&scratch);
        built
    };
    let refuses = |command: &mut Command, name: &str| {
        expect_exit(command, 2, &format!("coronet: {name} is empty"));
    };
    let options = Regex::new(r"(?m)^ {2,6}(?:-\w, )?(--[\w-]+) \[?<").unwrap();
    let arguments = Regex::new(r"(?m)^  [<\[]([^>\]]+)[>\]]").unwrap();
    let variables = Regex::new(r"\[env:\s+(\w+)=").unwrap();
    let (mut seen, mut count) = (Vec::new(), 0);
    for (command, help) in list_helps() {
        // The global options and their variables are tried once.
        let is_global =
            |name: &&str| !command.is_empty() && list_helps()[0].1.contains(&format!(" {name} <"));
        for option in find_in_help(help, &options).into_iter().filter(|it| !is_global(it)) {
            refuses(&mut build(command, &[option, ""]), option);
            count += 1;
        }
        for (index, name) in find_in_help(help, &arguments).into_iter().enumerate() {
            if ![("put", "VALUE"), ("mutate", "OPERANDS")].contains(&(command, name)) {
                refuses(&mut build(command, &[vec!["x"; index], vec![""]].concat()), name);
            }
        }
        for variable in find_in_help(help, &variables) {
            if !seen.contains(&variable) {
                seen.push(variable);
                refuses(
                    build(if command.is_empty() { "ping" } else { command }, &[]).env(variable, ""),
                    variable,
                );
            }
        }
    }
    assert!(count > 200 && seen.contains(&"CORONET_KEYSPACE"), "{count} {seen:?}");
    refuses(&mut build("restore backups --only", &["carts,"]), "--only has an item that");
    for (line, name) in
        [("get ''", "KEY"), ("ls ''", "PREFIX"), ("put k v --context=", "--context")]
    {
        fs::write(scratch.path().join("script"), line).unwrap();
        let script = fs::File::open(scratch.path().join("script")).unwrap();
        refuses(build("shell", &[]).stdin(script), name);
    }
}

#[test]
fn command_that_finds_nothing_to_act_on_fails() {
    let cluster = Cluster::start::<1>(1);
    let addr = cluster.addresses().remove(0);
    let site = Site { scratch: tempfile::tempdir().unwrap(), addr, _nodes: cluster }.fill();
    site.expect_success("user --file users add ann --certificate");
    let [nobody] = find_free_addresses();
    let mut successes = Vec::new();
    for line in UNDONE.split("; ") {
        let output = site.run(&line.replace("NOBODY", &nobody));
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!text.contains("Usage:") && !text.contains("add --yes"), "{line}: {text}");
        successes.extend(output.status.success().then_some(line));
    }
    DONE_WITH_NOTHING.split("; ").for_each(|line| site.expect_success(line));
    // The recording without requests has left the earlier one.
    site.expect_success("trace show trace");
    assert_eq!(successes, [""; 0]);
}

#[test]
fn repeating_a_load_needs_no_consent_and_yes_replaces() {
    let site = Site::start();
    assert_eq!(site.run("load changed").status.code(), Some(2), "it would replace a value");
    let lines = "load tree; load tree; put file text --ttl 1h --lww; delete lab:0; \
        trace replay trace --load; trace replay trace --load; \
        bench --load-only --connections 1 --keys 10 --prefix own/; \
        bench --load-only --connections 1 --keys 10 --prefix own/ --value-size 4; \
        load changed --yes; verify changed";
    site.expect_success("config set write.blind replace");
    lines.split("; ").for_each(|line| site.expect_success(line));
    let [nobody] = find_free_addresses();
    let mut bench = build_command(&nobody, &["bench", "--resp", &nobody, "--prefix", "own/"]);
    expect_exit(&mut bench, 2, "add --yes");
    assert_eq!(site.run("load tree").status.code(), Some(2), "it would remove the expiry");
}

#[test]
fn every_command_refuses_a_keyspace_or_finds_that_it_does_not_exist() {
    let site = Site::start();
    // A key has the same route in all keyspaces. The other two need a cluster, and a run of the
    // lab: `repair.rs` and `lab.rs` give them a keyspace.
    let others = ["route other", "repair", "lab check --out absent"];
    for line in list_lines().filter(|line| !others.contains(line)) {
        let output = site.run(&format!("--keyspace absent {line}"));
        let text = String::from_utf8_lossy(&output.stderr);
        let is_refused = output.status.code() == Some(2)
            && text.starts_with("coronet: ")
            && text.contains("--keyspace");
        let is_honored = text.contains("unknown keyspace") || text.contains("no keyspace");
        assert!(is_refused || (is_honored && !output.status.success()), "{line}: {output:?}");
    }
}

#[test]
fn no_command_of_a_script_loses_data_without_yes_or_opens_a_file_to_others() {
    let site = Site::start();
    let before = site.read_stored_data();
    assert_eq!(before.matches("kept/two").count(), 3, "{before}");
    for line in list_lines() {
        let output = site.run(line);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!text.contains("try '--help'"), "{line}: {text}");
        let asks = output.status.code() == Some(2) && text.contains("add --yes");
        assert_eq!(asks, LOSSES.split("; ").any(|it| it == line), "{line}: {output:?}");
        assert_eq!(site.read_stored_data(), before, "{line}");
    }
    for name in "data backups exported.jsonl position journal trace bench.html users".split(' ') {
        assert_closed(&site.path().join(name));
    }
}

fn assert_closed(path: &Path) {
    // A running node deletes files.
    let mode = fs::metadata(path).map_or(0, |it| it.permissions().mode());
    assert!(mode & 0o007 == 0 && (mode != 0 || path.iter().any(|it| it == "data")), "{path:?}");
    fs::read_dir(path).into_iter().flatten().flatten().for_each(|it| assert_closed(&it.path()));
}
