//! Sockets and messages of the runtime, with real TCP clients.
#![allow(clippy::type_complexity)]

mod discards;
mod echo_handler;
mod messages;
mod moving;
mod short_turns;
mod shortage;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use coronet_server::node::{ConnId, ConnKind, CoreId, CoreMessage, NodeEnv, OutputState};
use coronet_server::rt::{
    ConnectionHandler, Cores, CoresConfig, NetStats, RtEnv, RtError, ServeOptions, executor,
};
use echo_handler::EchoHandler;

/// Starts a server with one handler per core and returns its address.
fn start_server<H: ConnectionHandler>(
    cores: usize,
    limit: usize,
    make: impl Fn(RtEnv) -> H + Clone + Send + 'static,
) -> (SocketAddr, Cores<NetStats>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut listener = Some(listener);
    // If there are more cores than CPUs, they share them.
    let cpus = executor::available_cpus();
    let config = CoresConfig { cpus: (0..cores).map(|core| cpus[core % cpus.len()]).collect() };
    let running = executor::start_each(&config, |_| {
        let options = ServeOptions {
            client_listener: listener.take(),
            data_cores: cores as u16,
            connection_limit: limit,
            drain_timeout: Duration::from_secs(1),
            ..ServeOptions::default()
        };
        let make = make.clone();
        move |context| async move {
            let env = context.env;
            env.serve(Rc::new(make(env.clone())), options).await
        }
    })
    .unwrap();
    (address, running)
}

fn stop_server(cores: Cores<NetStats>) -> NetStats {
    cores.stopper().stop();
    let mut total = NetStats::default();
    for stats in cores.join() {
        let stats = stats.unwrap();
        assert_eq!(stats.open, 0);
        total.accepted += stats.accepted;
        total.refused += stats.refused;
        total.received += stats.received;
        total.sent += stats.sent;
    }
    total
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream
}

fn generate_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed | 1;
    let step = |state: &mut u64| {
        *state ^= *state << 13;
        *state ^= *state >> 7;
        *state ^= *state << 17;
        (*state >> 32) as u8
    };
    (0..len).map(|_| step(&mut state)).collect()
}

#[test]
fn each_connection_gets_its_own_bytes_back() {
    let (address, cores) = start_server(2, 1000, |_| EchoHandler::default());
    let clients: Vec<_> = (0..100u64)
        .map(|client| {
            thread::spawn(move || {
                let mut stream = connect(address);
                let data = generate_bytes(client + 1, 20_000 + client as usize * 137);
                let mut at = 0;
                while at < data.len() {
                    let chunk = (usize::from(data[at]) * 37 + 1).min(data.len() - at);
                    stream.write_all(&data[at..at + chunk]).unwrap();
                    let mut back = vec![0; chunk];
                    stream.read_exact(&mut back).unwrap();
                    assert_eq!(back, data[at..at + chunk]);
                    at += chunk;
                }
                data.len() as u64
            })
        })
        .collect();
    let bytes: u64 = clients.into_iter().map(|client| client.join().unwrap()).sum();
    let stats = stop_server(cores);
    assert_eq!(stats.accepted, 100);
    assert_eq!(stats.received, bytes);
    assert_eq!(stats.sent, bytes);
}

#[test]
fn half_closed_connection_gets_all_output() {
    let (address, cores) = start_server(1, 10, |_| EchoHandler::default());
    for round in 0..20 {
        let mut stream = connect(address);
        let data = generate_bytes(round, 100_000);
        // The client reads only after it closed its sending side.
        let sent = data.clone();
        let mut writer = stream.try_clone().unwrap();
        let writing = thread::spawn(move || {
            writer.write_all(&sent).unwrap();
            writer.shutdown(Shutdown::Write).unwrap();
        });
        let mut back = Vec::new();
        stream.read_to_end(&mut back).unwrap();
        writing.join().unwrap();
        assert_eq!(back, data);
    }
    stop_server(cores);
}

#[test]
fn resets_and_idle_connections_do_not_affect_others() {
    let (address, cores) = start_server(1, 300, |_| EchoHandler::default());
    let silent: Vec<_> = (0..200).map(|_| connect(address)).collect();
    for round in 0..100 {
        let mut stream = connect(address);
        stream.write_all(&generate_bytes(round, 5000)).unwrap();
        drop(stream); // unread replies turn this into a reset
    }
    let mut stream = connect(address);
    stream.write_all(b"alive").unwrap();
    let mut back = [0; 5];
    stream.read_exact(&mut back).unwrap();
    assert_eq!(&back, b"alive");
    drop(silent);
    assert_eq!(stop_server(cores).accepted, 301);
}

#[test]
fn slow_reader_gets_large_replies() {
    const REPLY_BYTES: usize = 16 << 20;
    let (address, cores) = start_server(1, 10, |_| EchoHandler::with_replies(4, REPLY_BYTES));
    let mut stream = connect(address);
    for _ in 0..3 {
        stream.write_all(b"more").unwrap();
    }
    let mut total = 0;
    let mut buf = vec![0; 300_000];
    while total < 3 * REPLY_BYTES {
        let count = stream.read(&mut buf).unwrap();
        assert!(count > 0 && buf[..count].iter().all(|byte| *byte == 7));
        total += count;
        thread::sleep(Duration::from_millis(2));
    }
    stream.write_all(b"more").unwrap();
    stream.read_exact(&mut buf).unwrap();
    drop(stream);
    stop_server(cores);
}

#[test]
fn input_pauses_while_output_is_unread() {
    let (address, cores) = start_server(1, 10, |_| EchoHandler::default());
    let mut stream = connect(address);
    stream.set_nonblocking(true).unwrap();
    let chunk = vec![1; 1 << 20];
    let mut sent = 0;
    let mut refusals = 0;
    // The server stops reading once the socket buffers of both directions are full.
    while refusals < 200 {
        match stream.write(&chunk) {
            Ok(count) => {
                sent += count;
                refusals = 0;
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                refusals += 1;
                thread::sleep(Duration::from_millis(1));
            }
            Err(error) => panic!("{error}"),
        }
        assert!(sent < 256 << 20, "the server never stops reading");
    }
    stream.set_nonblocking(false).unwrap();
    let mut reader = stream.try_clone().unwrap();
    let reading = thread::spawn(move || {
        let mut back = Vec::new();
        reader.read_to_end(&mut back).unwrap();
        back.len()
    });
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(reading.join().unwrap(), sent);
    stop_server(cores);
}

#[test]
fn connection_above_the_limit_is_closed() {
    let (address, cores) = start_server(2, 5, |_| EchoHandler::default());
    let mut accepted: Vec<_> = (0..5).map(|_| connect(address)).collect();
    for stream in &mut accepted {
        stream.write_all(b"x").unwrap();
        stream.read_exact(&mut [0]).unwrap();
    }
    let mut refused = connect(address);
    assert!(matches!(refused.read(&mut [0]), Ok(0) | Err(_)));
    accepted.pop();
    // A new client is accepted once the server has seen the disconnect.
    let mut is_served = false;
    while !is_served {
        let mut stream = connect(address);
        let mut echo = [0];
        is_served =
            stream.write_all(b"y").is_ok() && stream.read(&mut echo).is_ok() && echo == *b"y";
    }
    assert!(stop_server(cores).refused >= 1);
}

#[test]
fn stopped_server_releases_its_port() {
    let (address, cores) = start_server(1, 10, |_| EchoHandler::default());
    let mut stream = connect(address);
    stream.write_all(b"x").unwrap();
    stream.read_exact(&mut [0]).unwrap();
    stop_server(cores);
    assert!(matches!(stream.read(&mut [0]), Ok(0) | Err(_)));
    assert!(TcpStream::connect(address).is_err());
    TcpListener::bind(address).unwrap();
}

#[test]
fn panic_of_one_core_stops_the_others() {
    let cpu = executor::available_cpus()[0];
    let cores = executor::start(&CoresConfig { cpus: vec![cpu; 2] }, |context| async move {
        let env = context.env;
        assert_eq!(env.core(), CoreId(0), "core 1 panics, on purpose");
        env.serve(Rc::new(EchoHandler::default()), ServeOptions::default()).await;
    })
    .unwrap();
    let results = cores.join();
    assert!(results[0].is_ok());
    assert!(matches!(results[1], Err(RtError::Panicked(CoreId(1)))), "{:?}", results[1]);
}

/// An executor that is preempted before its first step must not park forever.
#[test]
fn cores_start_and_end_on_busy_cpus() {
    let busy = Arc::new(std::sync::atomic::AtomicBool::new(true));
    let cpus = executor::available_cpus();
    let load: Vec<_> = (0..cpus.len() * 2)
        .map(|_| {
            let busy = Arc::clone(&busy);
            thread::spawn(move || {
                while busy.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })
        })
        .collect();
    for _ in 0..40 {
        let config = CoresConfig { cpus: cpus.iter().cycle().take(8).copied().collect() };
        let cores = executor::start(&config, |context| async move { context.cpu }).unwrap();
        assert_eq!(cores.join().into_iter().map(Result::unwrap).collect::<Vec<_>>(), config.cpus);
    }
    busy.store(false, Ordering::Relaxed);
    load.into_iter().for_each(|thread| thread.join().unwrap());
}
