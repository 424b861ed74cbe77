//! TLS, users and rights against real nodes, set up with `coronet certs` and `coronet user`.

mod certificates;
mod control_cores;
mod floods;
mod front_ends;
mod keys;
mod passwords;
mod peers;
mod regions;
mod rights;
mod status;

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use coronet_net::client::tls::{load_config, load_mutual_config};
use coronet_net::client::{Client, ClientBuilder, blocking};
use rustls::{ClientConnection, StreamOwned};
use tempfile::TempDir;

use crate::support;
use crate::support::{Server, find_free_addresses};
use crate::{cluster, expect_exit, split_words};

const ADMIN: &str = "--ca ca.crt --cert user-admin.crt";
const SHOP: &str = "--ca ca.crt --user shop --password-file password";
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A directory with certificates and users. `admin` has a certificate and all rights; `shop` has a
/// password and the keys that begin with `shop/`.
struct Site {
    dir: TempDir,
    password: String,
    /// Client address of the node to which commands connect.
    addr: String,
}

impl Site {
    fn create() -> Site {
        let [addr] = find_free_addresses();
        let mut site = Site { dir: tempfile::tempdir().unwrap(), password: String::new(), addr };
        site.expect_success("certs create . --node 127.0.0.1 --client admin");
        site.expect_success("user add admin --certificate --grant all");
        let line = site.expect_success("user add shop --grant read,write,list:default/shop/");
        std::fs::write(site.path("password"), &line).unwrap();
        site.password = line.trim().to_owned();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn mask_key(&self, key: &str) -> String {
        support::mask_key(&self.path(&self.addr), "default", key)
    }

    fn start_node(&self, addr: &str, settings: &[(&str, &str)]) -> Server {
        let files = [
            ("CORONET_TLS_CERT", self.path("node-127.0.0.1.crt")),
            ("CORONET_TLS_KEY", self.path("node-127.0.0.1.key")),
            ("CORONET_TLS_CA", self.path("ca.crt")),
            ("CORONET_AUTH_USERS", self.path("users.toml")),
        ];
        let files = files.iter().map(|(name, path)| (*name, path.to_str().unwrap()));
        let settings: Vec<_> = files.chain(settings.iter().copied()).collect();
        // With two cores, connections move between them together with their TLS sessions.
        let cores = coronet_server::rt::executor::available_cpus().len().min(2);
        let node = Server::start_on_cores(cores, addr, &self.path(addr), &settings);
        wait_for_log(&node, " ready: ");
        node
    }

    /// Also returns the free address that the setting `listen` got.
    fn start_listening(&self, listen: &str) -> (Server, String) {
        let [address] = find_free_addresses();
        (self.start_node(&self.addr, &[(listen, &address)]), address)
    }

    fn build_command(&self, line: &str) -> Command {
        let mut command = support::build_command(&self.addr, &split_words(line));
        command.current_dir(&self.dir);
        command
    }

    fn run_command(&self, line: &str) -> Output {
        self.build_command(line).output().unwrap()
    }

    fn wait_for_success(&self, what: &str, line: &str) {
        cluster::wait_until(what, || self.run_command(line).status.success());
    }

    fn expect_success(&self, line: &str) -> String {
        expect_exit(&mut self.build_command(line), 0, "")
    }

    fn expect_failure(&self, line: &str, code: i32, message: &str) {
        expect_exit(&mut self.build_command(line), code, message);
    }

    fn configure_shop(&self) -> ClientBuilder {
        Client::builder()
            .tls(load_config(&self.path("ca.crt")).unwrap())
            .password("shop", self.password.as_str())
            .connect_timeout(READ_TIMEOUT)
            .request_timeout(READ_TIMEOUT)
    }

    fn connect_shop(&self) -> blocking::Client {
        blocking::Client::connect_with(self.configure_shop(), self.addr.as_str()).unwrap()
    }

    /// Sends bytes over TLS, and returns all that arrives until the node closes the connection.
    fn exchange_bytes(&self, addr: &str, cert: Option<&str>, request: impl AsRef<[u8]>) -> String {
        let ca = self.path("ca.crt");
        let config = match cert.map(|cert| self.path(cert)) {
            Some(cert) => load_mutual_config(&ca, &cert, &cert.with_extension("key")),
            None => load_config(&ca),
        };
        let tls = ClientConnection::new(config.unwrap(), "localhost".try_into().unwrap()).unwrap();
        let socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        let mut stream = StreamOwned::new(tls, socket);
        // The write may fail: a node that rejects the client closes the connection.
        let _ = stream.write_all(request.as_ref());
        let mut reply = Vec::new();
        let error = stream.read_to_end(&mut reply).err().map(|error| error.kind());
        let reply = String::from_utf8_lossy(&reply).into_owned();
        assert_ne!(error, Some(ErrorKind::WouldBlock), "the connection stays open: {reply}");
        reply
    }

    /// Sends an HTTP GET with the certificate of `user`.
    fn fetch(&self, http: &str, user: &str, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        self.exchange_bytes(http, Some(&format!("user-{user}.crt")), request)
    }
}

fn wait_for_log(node: &Server, text: &str) {
    cluster::wait_until(text, || node.read_log().contains(text));
}
