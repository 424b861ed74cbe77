//! Compiles and runs the frozen Rust programs of each release (`docs/using/RUST_API.md`). If this
//! file does not compile, a released item was removed or changed: restore it.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::cluster;
use crate::support::{Background, find_free_addresses};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../server/tests/releases");
/// Tells a child process which program it is.
const PROGRAM_VARIABLE: &str = "RELEASED_PROGRAM";

struct Release {
    /// Of its `programs/mod.rs`, from this directory.
    path: &'static str,
    programs: &'static [Program],
}

type Program = (&'static str, fn() -> ExitCode);

/// `rustfmt` does not follow modules that a macro declares.
macro_rules! releases {
    ($($module:ident: $path:literal,)+) => {
        $(
            #[allow(warnings, unsafe_code, unused_must_use, rust_2018_idioms)]
            #[allow(clippy::all, clippy::restriction)]
            #[path = $path]
            mod $module;
        )+
        const RELEASES: &[Release] = &[$(Release { path: $path, programs: $module::PROGRAMS }),+];
    };
}

releases! {
    release_57a38a05: "../../../server/tests/releases/57a38a05/programs/mod.rs",
    release_4d45d51d: "../../../server/tests/releases/4d45d51d/programs/mod.rs",
    release_62c3319b: "../../../server/tests/releases/62c3319b/programs/mod.rs",
}

impl Release {
    /// The program finds its arguments first; the test harness takes them for filters.
    fn build_command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.env(PROGRAM_VARIABLE, format!("{} {program}", self.path)).args(args);
        command.args(["programs::run_as_program", "--exact", "--ignored", "--nocapture"]);
        command
    }

    /// Expects success and `expected` in the output, which it returns.
    fn run(&self, program: &str, args: &[&str], expected: &str) -> String {
        let output = self.build_command(program, args).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            output.status.success() && text.contains(expected),
            "{program} of {}: {text}",
            self.path
        );
        text
    }

    fn run_server_under_load(&self, program: &str) {
        let [address] = find_free_addresses();
        let port = address.rsplit(':').next().unwrap();
        let mut command = self.build_command(program, &[port, "64", "64", "0"]);
        let _server = Background::start(command.stdout(std::process::Stdio::null()));
        cluster::wait_until(program, || TcpStream::connect(&address).is_ok());
        cluster::wait_until("a reply", || {
            !self
                .run("echo_load", &[port, "2", "2", "64", "64", "1"], "requests/s")
                .contains(", 0 requests")
        });
    }

    fn run_programs(&self) {
        let cluster = cluster::Cluster::start::<3>(3);
        // Conditional writes need cluster version 2, which a new cluster takes after its bootstrap.
        for client in (0..3).map(|index| cluster.connect_client(index)) {
            cluster::wait_until("conditions work", || client.get_linearizable(b"ready").is_ok());
        }
        let addresses = cluster.addresses().join(",");
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        for &(name, _) in self.programs {
            let (argument, expected) = match name {
                "bare_echo" | "bare_responder" | "rt_echo" => {
                    self.run_server_under_load(name);
                    continue;
                }
                "echo_load" => continue,
                "placement_table" => ("", "| 300 |"),
                "copysets" => ("", "| 32 | 4 | shrunk |"),
                "engine" => (dir.path().to_str().unwrap(), "have all keys"),
                "client" => (&*addresses, "both clients work"),
                "doc_examples" => (&*addresses, "all examples have run"),
                "shopping_cart" => (&*addresses, "milk"),
                "merge_function" => (&*addresses, r#"{"bread", "butter", "eggs"}"#),
                "cache_invalidation" => (&*addresses, "3.50, 3.50, 3.90"),
                "lease" => (&*addresses, "ann with number 1 is fenced off and has lost the lease"),
                _ => panic!("add the argument and the output of {name} here"),
            };
            self.run(name, &[argument], expected);
        }
    }
}

#[test]
#[ignore = "the entry point of the child processes"]
fn run_as_program() -> ExitCode {
    let wanted = std::env::var(PROGRAM_VARIABLE).unwrap_or_default();
    let Some((path, name)) = wanted.split_once(' ') else { return ExitCode::SUCCESS };
    let release = RELEASES.iter().find(|release| release.path == path).unwrap();
    release.programs.iter().find(|program| program.0 == name).unwrap().1()
}

#[test]
fn programs_of_each_release_run() {
    std::thread::scope(|threads| {
        for release in RELEASES {
            threads.spawn(|| release.run_programs());
        }
    });
}

#[test]
fn each_recorded_release_is_listed() {
    for entry in Path::new(SAMPLES).read_dir().unwrap().map(Result::unwrap) {
        let path = format!("/{}/programs/mod.rs", entry.file_name().display());
        let is_listed = RELEASES.iter().any(|release| release.path.ends_with(&path));
        assert!(is_listed || !entry.path().join("programs").exists(), "add {path} to `releases!`");
    }
}
