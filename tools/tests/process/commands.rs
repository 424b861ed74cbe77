//! Rules for all commands of `coronet`: an option is honored or refused, a loss needs consent, and
//! new files are closed to other users.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::support::Server;
use crate::{run_line, split_words, start_node};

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
    accept-loss; cluster finish; region remove west; prove --data 1MiB";
/// They serve until they are stopped.
const ENDLESS: [&str; 2] = ["region relay", "backup follow"];

fn list_lines() -> impl Iterator<Item = &'static str> {
    HARMLESS.split("; ").chain(LOSSES.split("; "))
}

fn list_commands(parent: &str) -> Vec<String> {
    let help = run_line("", format!("help {parent}").trim_end());
    let section = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let names = section.take_while(|line| !line.is_empty()).filter(|it| !it.starts_with("   "));
    let names = names.filter_map(|line| line.split_whitespace().next()).filter(|it| *it != "help");
    let children = names.flat_map(|name| list_commands(format!("{parent} {name}").trim_start()));
    Some(Vec::from_iter(children)).filter(|it| !it.is_empty()).unwrap_or(vec![parent.to_owned()])
}

struct Site {
    scratch: tempfile::TempDir,
    server: Server,
}

impl Site {
    /// The keyspace `carts` has a feed and siblings, and a key that is newer than its backup.
    fn start() -> Site {
        let (scratch, server) = start_node();
        let site = Site { scratch, server };
        fs::create_dir(site.path().join("tree")).unwrap();
        fs::write(site.path().join("tree/file"), "text").unwrap();
        fs::write(site.path().join("records.jsonl"), r#"{"key":"other","value":"v"}"#).unwrap();
        let replacement = r#"{"key":"kept/new","value":"v"}"#;
        fs::write(site.path().join("replacement.jsonl"), replacement).unwrap();
        let lines = "keyspace create carts --feed 8MiB; put kept/new old; backup create backups; \
            put kept/new new; config set write.blind siblings; put kept/two a; put kept/two b";
        for line in lines.split("; ") {
            let output = site.run(line);
            assert!(output.status.success(), "{line}: {output:?}");
        }
        std::thread::scope(|scope| {
            let recording = scope.spawn(|| site.run("trace record trace --requests 1"));
            while !recording.is_finished() {
                site.run("get other");
            }
        });
        site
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
        command.env("CORONET_ADDR", &self.server.addr).env("CORONET_KEYSPACE", keyspace);
        command.current_dir(self.path()).output().unwrap()
    }

    fn read_stored_data(&self) -> String {
        let changes = String::from_utf8(self.run("watch --oldest --once").stdout).unwrap();
        let values = ["get kept/new --json", "get kept/two --json"].map(|it| self.run(it).stdout);
        let changes = String::from_iter(changes.lines().filter(|line| line.contains("kept/")));
        changes + str::from_utf8(&values.concat()).unwrap()
    }
}

#[test]
fn every_command_has_a_line_here() {
    let lines = BTreeSet::from_iter(list_lines().map(|it| it.replace(" --file users", "") + " "));
    let commands = list_commands("");
    assert!(commands.iter().any(|it| it == "cluster commit"), "{commands:?}");
    for command in commands {
        assert!(lines.iter().any(|line| line.starts_with(&format!("{command} "))), "{command}");
    }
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
