//! A repository on moto, a local S3 server that `.ci/install-moto` installs.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use super::{Background, assert_same_contents, connect, read_samples, write_samples};
use crate::cluster::wait_until;
use crate::support::{build_command, find_free_addresses};
use crate::{split_words, start_node};

const MOTO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/moto/bin/moto_server");

/// A moto process with the bucket `backups`; killed on drop.
struct S3Server {
    _process: Background,
    addr: String,
}

impl S3Server {
    fn start() -> S3Server {
        let [addr] = find_free_addresses();
        let (host, port) = addr.split_once(':').unwrap();
        let mut command = Command::new(MOTO);
        command.args(["--host", host, "--port", port]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let server = S3Server { _process: Background(child), addr };
        wait_until("moto listens", || TcpStream::connect(&server.addr).is_ok());
        let mut stream = TcpStream::connect(&server.addr).unwrap();
        write!(stream, "PUT /backups HTTP/1.0\r\nHost: {}\r\n\r\n", server.addr).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains(" 200 "), "{response}");
        server
    }

    fn run_line(&self, addr: &str, line: &str) -> String {
        let mut command = build_command(addr, &split_words(line));
        // The user's credentials, endpoints and proxies must not take part.
        command.env_clear().envs([
            ("CORONET_ADDR", addr),
            ("AWS_ENDPOINT_URL", &format!("http://{}", self.addr)),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test"),
        ]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

#[test]
fn encrypted_backup_on_s3_is_pruned_verified_and_restored() {
    if !Path::new(MOTO).exists() {
        let advice = "the test of S3 needs moto: run .ci/install-moto";
        assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "{advice}");
        // The test harness would hide `eprintln!`.
        let mut stderr = std::io::stderr();
        return writeln!(stderr, "SKIPPED: {advice}").unwrap();
    }
    let s3 = S3Server::start();
    let (scratch, source) = start_node();
    let key = scratch.path().join("key");
    std::fs::write(&key, [1; 32]).unwrap();
    let repository = format!("s3://backups/some/prefix --key-file {}", key.display());
    s3.run_line(&source.addr, &format!("backup create {repository} empty"));
    write_samples(&connect(&source.addr));
    s3.run_line(&source.addr, &format!("backup create {repository} full"));
    s3.run_line(&source.addr, &format!("backup rm {repository} empty"));
    let listing = s3.run_line(&source.addr, &format!("backup ls {repository}"));
    assert!(listing.contains("full") && !listing.contains("empty"), "{listing}");
    s3.run_line(&source.addr, &format!("backup verify {repository}"));
    let (_scratch, target) = start_node();
    s3.run_line(&target.addr, &format!("restore {repository}"));
    assert_same_contents(&read_samples(&target.addr), &read_samples(&source.addr));
}
