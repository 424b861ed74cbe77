//! SeaweedFS, a real S3 server that `.ci/install-seaweedfs` installs, behind a fault proxy.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, Weak};
use std::time::SystemTime;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use tempfile::TempDir;

use super::fault_proxy::FaultProxy;
use crate::cluster::wait_until;
use crate::split_words;
use crate::support::{Background, build_command, find_free_addresses};

const WEED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/seaweedfs/bin/weed");
const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "dummy"), ("AWS_SECRET_ACCESS_KEY", "dummy")];
const OPTIONS: &str = "-logtostderr server -s3 -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 \
    -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=32 \
    -volume.minFreeSpace=0 -s3.port.iceberg=0 -filer.localSocket=filer.sock -s3.localSocket=s3.sock";

/// A process with the bucket `backups`; killed on drop.
struct S3Server {
    _process: Background,
    _dir: TempDir,
    /// The server has no option to put these elsewhere.
    sockets: Vec<String>,
    addr: String,
}

impl S3Server {
    fn start() -> S3Server {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(WEED);
        command.env_clear().envs(KEYS).current_dir(&dir).args(OPTIONS.split(' '));
        let addresses = find_free_addresses::<4>();
        let mut sockets = Vec::new();
        for (role, addr) in ["s3", "master", "volume", "filer"].iter().zip(&addresses) {
            let port: u16 = addr.split_once(':').unwrap().1.parse().unwrap();
            let grpc = port + 1;
            command.args([format!("-{role}.port={port}"), format!("-{role}.port.grpc={grpc}")]);
            sockets.push(format!("/tmp/seaweedfs-{role}-grpc-{grpc}.sock"));
        }
        let process = Background::start(command.stdout(Stdio::null()));
        let server = S3Server { _process: process, _dir: dir, sockets, addr: addresses[0].clone() };
        wait_until("SeaweedFS listens", || std::net::TcpStream::connect(&server.addr).is_ok());
        wait_until("the bucket exists", || server.put_empty("backups"));
        server
    }

    /// `object_store` creates neither buckets nor folders.
    fn put_empty(&self, path: &str) -> bool {
        self.run_curl(path, &["-X", "PUT"]).is_some()
    }

    /// Returns the reply, unless it is an error.
    fn run_curl(&self, path: &str, arguments: &[&str]) -> Option<String> {
        let options = "-q -sf --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 -u dummy:dummy";
        let mut curl = Command::new("curl");
        curl.args(options.split(' ')).args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        let output = curl.args(arguments).arg(format!("http://{}/{path}", self.addr)).output();
        let output = output.unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.sockets.iter().for_each(|path| drop(std::fs::remove_file(path)));
    }
}

/// Concurrent tests share the server; each has its own proxy, and uses its own prefix.
pub struct Bucket {
    server: Arc<S3Server>,
    pub proxy: FaultProxy,
}

impl Bucket {
    /// `None` if the test is skipped.
    pub fn open() -> Option<Bucket> {
        static RUNNING: Mutex<Weak<S3Server>> = Mutex::new(Weak::new());
        if !crate::prerequisite::require(Path::new(WEED).exists(), "run .ci/install-seaweedfs") {
            return None;
        }
        let mut running = RUNNING.lock().unwrap();
        let server = running.upgrade().unwrap_or_else(|| Arc::new(S3Server::start()));
        *running = Arc::downgrade(&server);
        Some(Bucket { proxy: FaultProxy::start(&server.addr), server })
    }

    pub fn create_folder(&self, path: &str) {
        assert!(self.server.put_empty(&format!("backups/{path}/")));
    }

    pub fn create_locked_bucket(&self, name: &str) {
        let arguments = ["-X", "PUT", "-H", "x-amz-bucket-object-lock-enabled: true"];
        self.server.run_curl(name, &arguments).unwrap();
    }

    pub fn set_default_retention(&self, bucket: &str, days: u32) {
        let xml = format!(
            "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
             <DefaultRetention><Mode>GOVERNANCE</Mode><Days>{days}</Days></DefaultRetention>\
             </Rule></ObjectLockConfiguration>"
        );
        let arguments = ["-X", "PUT", "-H", "content-type: application/xml", "-d", &xml];
        self.server.run_curl(&format!("{bucket}?object-lock="), &arguments).unwrap();
    }

    /// When Object Lock releases an object. `path` begins with its bucket.
    pub fn read_retention(&self, path: &str) -> SystemTime {
        let xml = self.server.run_curl(&format!("{path}?retention="), &[]).unwrap();
        let date = xml.split_once("<RetainUntilDate>").unwrap().1.split_once('<').unwrap().0;
        humantime::parse_rfc3339(date).unwrap()
    }

    /// A client without retries of its own.
    pub fn connect(&self) -> AmazonS3 {
        let builder = AmazonS3Builder::new()
            .with_endpoint(&self.proxy.url)
            .with_allow_http(true)
            .with_access_key_id("dummy")
            .with_secret_access_key("dummy")
            .with_bucket_name("backups")
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        builder.build().unwrap()
    }

    /// The user's credentials, endpoints and proxies take no part, nor does the machine's role.
    pub fn build_command(&self, addr: &str, line: &str) -> Command {
        let mut command = build_command(addr, &split_words(line));
        command.env_clear().envs(KEYS).envs([
            ("AWS_ENDPOINT_URL", self.proxy.url.as_str()),
            ("AWS_METADATA_ENDPOINT", &self.proxy.url),
            ("AWS_ALLOW_HTTP", "true"),
        ]);
        command.envs((!addr.is_empty()).then_some(("CORONET_ADDR", addr)));
        command
    }

    #[track_caller]
    pub fn run_line(&self, addr: &str, line: &str) -> String {
        self.expect_exit(addr, line, 0, "")
    }

    #[track_caller]
    pub fn expect_exit(&self, addr: &str, line: &str, code: i32, message: &str) -> String {
        crate::expect_exit(&mut self.build_command(addr, line), code, message)
    }
}
