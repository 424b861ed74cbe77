//! A Redis that fails during an import, is a replica, or asks for a certificate.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use super::valkey::{run_commands, start_valkey, wait_for_info};
use super::{assert_contains, import, start_import, wait_for_exit};
use crate::cluster::wait_until;
use crate::support::find_free_addresses;
use crate::{run_line, split_words, start_node};

/// Forwards one connection until it ends, or until a request has the word `stop`.
fn forward(listener: &TcpListener, target: &str, stop: &str) -> TcpStream {
    let mut accepted = None;
    wait_until("the import connects", || {
        accepted = listener.accept().ok();
        accepted.is_some()
    });
    let (mut client, mut server) = (accepted.unwrap().0, TcpStream::connect(target).unwrap());
    let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
    let replies = std::thread::spawn(move || std::io::copy(&mut from, &mut to).is_ok());
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = client.read(&mut buffer)
        && !String::from_utf8_lossy(&buffer[..length]).contains(stop)
    {
        server.write_all(&buffer[..length]).unwrap();
    }
    server.shutdown(Shutdown::Both).unwrap();
    replies.join().unwrap();
    client
}

fn listen() -> (TcpListener, String) {
    let [addr] = find_free_addresses();
    let listener = TcpListener::bind(&addr).unwrap();
    listener.set_nonblocking(true).unwrap();
    (listener, format!("redis://:secret@{addr}"))
}

#[test]
fn broken_connection_is_opened_again_but_silence_or_a_restart_ends_the_import() {
    let (scratch, node) = start_node();
    let Some((_valkey, source, mut connection)) = start_valkey(scratch.path(), &[]) else { return };
    let (_restarted, empty, _) = start_valkey(scratch.path(), &[]).unwrap();
    run_commands(
        &mut connection,
        &Vec::from_iter((0..500).map(|n| format!("SET {n} 1"))).join(","),
    );
    let (listener, url) = listen();

    let silent = start_import(&node.addr, &format!("{url} --deadline-ms 3000"));
    let _open = forward(&listener, &source, "TYPE");
    assert_contains(&wait_for_exit(silent, 5), "does not reply");

    for (next, code, message) in [(&empty, 5, "has restarted"), (&source, 0, "imported 500 keys")] {
        let (listener, url) = listen();
        let broken = start_import(&node.addr, &url);
        forward(&listener, &source, "TYPE");
        forward(&listener, next, "no such command");
        assert_contains(&wait_for_exit(broken, code), message);
    }
}

#[test]
fn busy_server_is_awaited() {
    let (scratch, node) = start_node();
    let options = ["--busy-reply-threshold", "1"];
    let Some((_valkey, source, mut busy)) = start_valkey(scratch.path(), &options) else { return };
    let url = format!("redis://:secret@{source}");
    let mut other = redis::Client::open(&*url).unwrap().get_connection().unwrap();
    run_commands(&mut other, "SET key 1");
    let script = redis::cmd("EVAL").arg("while true do end").arg(0).get_packed_command();
    busy.send_packed_command(&script).unwrap();
    wait_until("the script runs", || redis::cmd("DBSIZE").exec(&mut other).is_err());
    let waiting = start_import(&node.addr, &url);
    std::thread::sleep(Duration::from_millis(500));
    run_commands(&mut other, "SCRIPT KILL");
    assert_contains(&wait_for_exit(waiting, 0), "imported 1 key");
}

#[test]
fn replica_is_imported_only_while_it_has_its_primary() {
    let (scratch, node) = start_node();
    let start = || {
        let [bus] = find_free_addresses().map(|addr| addr.replace("127.0.0.1:", ""));
        let options = format!(
            "--cluster-enabled yes --cluster-port {bus} --cluster-config-file {bus}.conf \
             --primaryauth secret --repl-diskless-sync-delay 0"
        );
        start_valkey(scratch.path(), &split_words(&options)).map(|valkey| (valkey, bus))
    };
    let Some(((process, first, mut primary), bus)) = start() else { return };
    let ((_process, second, mut replica), _) = start().unwrap();
    run_commands(&mut primary, "CLUSTER ADDSLOTSRANGE 0 16383");
    run_commands(&mut replica, &format!("CLUSTER MEET {} {bus}", first.replace(':', " ")));
    wait_for_info(&mut primary, "CLUSTER INFO", "cluster_state:ok");
    run_commands(&mut primary, "SET a 1,HSET b f 1,SADD c m");
    let id: String = redis::cmd("CLUSTER").arg("MYID").query(&mut primary).unwrap();
    wait_for_info(&mut replica, "CLUSTER NODES", &id);
    run_commands(&mut replica, &format!("CLUSTER REPLICATE {id},ACL SETUSER r on >p ~* +@read"));
    wait_for_info(&mut replica, "INFO", "master_link_status:up");
    let url = format!("redis://:secret@{second}");
    assert_contains(&import(&node.addr, &url, "", 0), "imported 3 keys");
    assert_contains(&import(&node.addr, &format!("redis://r:p@{second}"), "", 5), "allow INFO");
    drop(process);
    wait_for_info(&mut replica, "INFO", "master_link_status:down");
    assert_contains(&import(&node.addr, &url, "", 5), "without its primary");
}

#[test]
fn replica_that_never_had_its_primary_is_no_empty_success() {
    let (scratch, node) = start_node();
    let (silent, _) = listen();
    let options = format!("--replicaof 127.0.0.1 {}", silent.local_addr().unwrap().port());
    let Some((_valkey, source, _)) = start_valkey(scratch.path(), &split_words(&options)) else {
        return;
    };
    let text = import(&node.addr, &format!("redis://:secret@{source}"), "", 5);
    assert_contains(&text, "without its primary");
}

#[test]
fn client_certificate_is_presented() {
    let (scratch, node) = start_node();
    let (addr, dir) = (&node.addr, scratch.path().display());
    run_line(addr, &format!("certs create {dir} --node localhost --client ann"));
    let [source] = find_free_addresses();
    let options = format!(
        "--tls-port {} --tls-ca-cert-file ca.crt --tls-cert-file node-localhost.crt \
         --tls-key-file node-localhost.key",
        source.split_once(':').unwrap().1
    );
    let Some((_valkey, _, mut plain)) = start_valkey(scratch.path(), &split_words(&options)) else {
        return;
    };
    run_commands(&mut plain, "SET key 1");
    let anonymous = format!("rediss://:secret@{source} --redis-ca {dir}/ca.crt");
    assert_contains(&import(addr, &anonymous, "", 5), "--redis-cert");
    let flags = format!("{anonymous} --redis-cert {dir}/user-ann.crt");
    assert_contains(&import(addr, &flags, "", 0), "imported 1 key");
    assert_contains(&import(addr, &flags.replace("rediss:", "redis:"), "", 2), "need TLS");
}
