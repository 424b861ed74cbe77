//! Files as editors save them, values as people type them, and text as they read it.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use coronet_net::client::tls::{read_certificates, read_key};
use coronet_server::config::Config;
use coronet_server::security::users_file::{parse_users, read_users};
use coronet_tools::bench::workload::Workload;

use crate::cluster::wait_until;
use crate::support::{Server, build_command, locate_coronetd};
use crate::{expect_exit, expect_failure, run_line, split_words, start_node};

/// As Notepad and PowerShell save a file.
fn encode_for_windows(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()]
}

fn with_file<T>(content: impl AsRef<[u8]>, read: impl FnOnce(&Path) -> T) -> T {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    read(file.path())
}

fn load_settings(content: impl AsRef<[u8]>) -> Result<Config, String> {
    let config = with_file(content, |path| Config::load(Some(path), [], []));
    Ok(Config { overrides: [].into(), ..config.map_err(|error| error.to_string())? })
}

fn run_with_input(addr: &str, line: &str, input: &[u8]) {
    let input = with_file(input, |path| fs::File::open(path).unwrap());
    expect_exit(build_command(addr, &split_words(line)).stdin(input), 0, "");
}

#[test]
fn file_that_is_not_stored_fails_load_and_verify() {
    let (_scratch, server) = start_node();
    let tree = tempfile::tempdir().unwrap();
    fs::write(tree.path().join("small"), "x").unwrap();
    fs::File::create(tree.path().join("video")).unwrap().set_len(17 << 20).unwrap();
    let tree = tree.path().display();
    for verb in ["load", "verify"] {
        expect_failure(&server.addr, &format!("{verb} {tree}"), 8, "video: its 17 MiB exceed");
    }
    let verify = |journal: &Path| format!("verify {tree} --acked {}", journal.display());
    with_file("gone\n", |journal| expect_failure(&server.addr, &verify(journal), 8, "gone"));
    for journal in encode_for_windows("small \n\n") {
        let summary = with_file(journal, |journal| run_line(&server.addr, &verify(journal)));
        assert!(summary.starts_with("verified 1 file, "), "{summary}");
    }
}

#[test]
fn settings_are_read_as_typed_and_saved() {
    for (name, typed, plain) in [
        ("memory.block_cache", "'256mb'", "256000000"),
        ("memory.block_cache", "'1.5 GiB'", "'1536 MiB'"),
        ("cluster.repair_rate", "'2Mi/s'", "'2 MiB'"),
        ("cluster.stale_after", "'1.5 Days'", "'36 h'"),
        ("listen.resp", "6379", "'127.0.0.1:6379'"),
        ("listen.clients", "'localhost:7'", "'127.0.0.1:7'"),
        ("write.durability", "'Buffered'", "'buffered'"),
        ("insecure", "'yes'", "true"),
    ] {
        let expected = load_settings(format!("{name} = {plain}")).unwrap();
        for file in encode_for_windows(&format!("{name} = {typed}\n")) {
            assert_eq!(load_settings(file).unwrap(), expected);
        }
    }
    for ambiguous in ["limits.key = '1,5 kb'", "limits.key = '1.024'", "shutdown.delay = '5M'"] {
        load_settings(ambiguous).unwrap_err();
    }
    assert!(load_settings("insecure =\u{a0}true").unwrap_err().contains("U+00A0"));
    let error = load_settings(b"\n# B\xfcro").unwrap_err();
    assert!(error.contains("line 2") && error.ends_with("as UTF-8"), "{error}");
}

#[test]
fn keyspace_stores_sizes_and_times_as_releases_read_them() {
    let (_scratch, server) = start_node();
    let line = "keyspace create a --feed 1.5gib --memtable 2048K --ttl 1week --blob-threshold 4kb \
                --compaction fifo(ttl=1.5h,max=2gb)";
    let created = run_line(&server.addr, line);
    let stored = "feed=1536MiB memtable=2048K ttl=7d threshold=4000 fifo(ttl=90m,max=2GB)";
    assert!(stored.split(' ').all(|option| created.contains(option)), "{created}");
}

#[test]
fn home_and_variables_are_expanded_unless_the_path_exists() {
    let home = tempfile::tempdir().unwrap();
    let at = |name| home.path().join(name);
    let succeeds = |command: &mut Command| {
        command.env("HOME", home.path()).current_dir(&home).output().unwrap().status.success()
    };
    let add = split_words("user --file=~/users add anna --certificate");
    assert!(succeeds(&mut build_command("", &add)) && at("users").exists());
    let is_valid = |data_dir: &str, users: &str| {
        fs::write(at("node"), format!("data_dir = '{data_dir}'\nauth.users = '{users}'")).unwrap();
        succeeds(Command::new(locate_coronetd()).args(["check-config", "node"]))
    };
    assert!(is_valid("data", "~/users") && is_valid("data", "${HOME}/users"));
    assert!(!is_valid("$NEVER_SET/data", "users") && !is_valid("~anna/data", "users"));
    fs::create_dir(at("~")).unwrap();
    fs::rename(at("users"), at("~/users")).unwrap();
    assert!(is_valid("data", "~/users"));
}

#[test]
fn passwords_users_and_scripts_are_read_as_saved() {
    let scratch = tempfile::tempdir().unwrap();
    let users = scratch.path().join("users").display().to_string();
    let passwords = encode_for_windows("long enough, Zoë\n");
    let add = format!("user --file {users} add anna --grant all --password-stdin");
    run_with_input("", &add, &passwords[0]);
    for file in encode_for_windows(&fs::read_to_string(&users).unwrap()) {
        assert!(with_file(file, read_users).unwrap().contains_key("anna"));
    }
    let server =
        Server::start_with(&scratch.path().join("data"), &[("CORONET_AUTH_USERS", &users)]);
    for (password, script) in passwords.iter().zip(encode_for_windows("put a Zoë\n")) {
        with_file(password, |path| {
            let login = format!("--user anna --password-file {}", path.display());
            run_line(&server.addr, &format!("{login} delete a"));
            run_with_input(&server.addr, &format!("{login} shell"), &script);
            assert_eq!(run_line(&server.addr, &format!("{login} get a")), "Zoë");
        });
    }
}

#[test]
fn mistake_in_the_file_of_users_has_its_line() {
    for mistake in ["grants = = 1", "grants = ['fly']", "password = 'hush'", "[bob]"] {
        let error = parse_users(&format!("[anna]\ncertificate = true\n{mistake}\n")).unwrap_err();
        assert!(error.starts_with("line 3: ") && !error.contains("hush"), "{error}");
    }
}

#[test]
fn joined_certificates_and_keys_are_read_as_saved() {
    let pair = rcgen::generate_simple_self_signed([]).unwrap();
    for file in encode_for_windows(&pair.cert.pem()) {
        let read = with_file(file.repeat(2), read_certificates).unwrap();
        assert_eq!(read, vec![pair.cert.der().clone(); 2]);
    }
    for file in encode_for_windows(&pair.signing_key.serialize_pem()) {
        with_file(file, read_key).unwrap();
    }
}

#[test]
fn ycsb_properties_become_a_workload() {
    let load = |file: &[u8]| with_file(file, |path| Workload::load(path.to_str().unwrap()));
    let toml = b"keys = 7\nvalue_size = '2kb'\nmax_scan_length = 1000\ndistribution = 'latest'\n\
                 mix = { read = 70, update = 5, insert = 25 }";
    let ycsb = "# mine\nRecordCount=7 # few\nfieldlength: 200\nreadproportion = 0.7\n\
                insertproportion=.25\nrequestdistribution=latest\n";
    for file in encode_for_windows(ycsb) {
        assert_eq!(load(&file).unwrap(), load(toml).unwrap());
    }
    for (mistake, cause) in
        [("requestdistribution=hotspot", "line 7"), ("scanproportion=0.001", "whole percents")]
    {
        let error = load([ycsb, mistake].concat().as_bytes()).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn workloads_and_grids_accept_upper_case() {
    let load = |text: &str| with_file(text, |path| Workload::load(path.to_str().unwrap()));
    for text in [
        "KEYS = 7\nDistribution = 'Latest'\n[MIX]\nREAD = 100",
        "WORKLOAD=SITE.YCSB.WORKLOADS.COREWORKLOAD\nREQUESTDISTRIBUTION=LATEST",
    ] {
        assert_eq!(load(text).unwrap(), load(&text.to_lowercase()).unwrap());
    }
    assert_eq!(load("Name = 'Shop'").unwrap().name, "Shop");
    for (text, cause) in [("keys = 1\nKEYS = 2", "twice"), ("\nKees = 1", "line 2")] {
        assert!(load(text).unwrap_err().to_string().contains(cause), "{text}");
    }
    // The workload is read after the options.
    for options in
        ["lab --compression LZ4 --blob-threshold OFF", "bench --distribution Zipfian --r ALL"]
    {
        expect_failure("", &format!("{options} --workload absent"), 2, "cannot read the workload");
    }
}

#[test]
fn keys_and_keyspaces_are_shown_by_name() {
    let scratch = tempfile::tempdir().unwrap();
    let server = Server::start_with(scratch.path(), &[("CORONET_MONITOR_SLOW_REQUEST", "1us")]);
    let run = |line| run_line(&server.addr, line);
    run("keyspace create carts");
    let put = format!("--keyspace carts put Zoë/東京\x1b {:05000}", 0);
    let masked = crate::support::mask_key(scratch.path(), "carts", "Zoë/東京\x1b");
    wait_until("top and the log name the key", || {
        run(&put);
        run("top").contains(r"Zoë/東京\x1b")
            && server.read_log().contains(&format!("\"{masked}\" in keyspace carts"))
    });
    assert!(!server.read_log().contains("東京"));
    run("--keyspace carts delete Zoë/東京\x1b");
    wait_until("stats labels the internal keyspace", || run("stats").contains("(garbage)"));
}

#[test]
fn value_is_escaped_on_a_terminal_and_exact_in_a_pipe() {
    let (_scratch, server) = start_node();
    run_line(&server.addr, "put k ë\x1b[2J");
    assert_eq!(run_line(&server.addr, "get k"), "ë\x1b[2J");
    let mut terminal = Command::new("python3");
    terminal.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"]).stdin(Stdio::null());
    terminal.args([env!("CARGO_BIN_EXE_coronet"), "--addr", &server.addr, "get", "k"]);
    assert_eq!(String::from_utf8(terminal.output().unwrap().stdout).unwrap(), "ë\\u001b[2J\r\n");
}
