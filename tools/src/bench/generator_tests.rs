//! Runs the generator against a small RESP server on loopback.

use super::*;
use crate::bench::resp::RespDriver;
use crate::bench::workload::Mix;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

type Store = Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>;

/// Serves PING, GET and SET; the first `refuse` writes fail.
fn serve_resp(stream: TcpStream, store: &Store, refuse: &Mutex<u32>) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut writer = stream.try_clone()?;
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    loop {
        line.clear();
        if reader.read_line(&mut line)? == 0 {
            return Ok(());
        }
        if line == "PING\r\n" {
            writer.write_all(b"+PONG\r\n")?;
            continue;
        }
        let mut parts = Vec::new();
        for _ in 0..line[1..].trim().parse::<usize>().unwrap() {
            line.clear();
            reader.read_line(&mut line)?;
            let mut part = vec![0; line[1..].trim().parse::<usize>().unwrap() + 2];
            reader.read_exact(&mut part)?;
            part.truncate(part.len() - 2);
            parts.push(part);
        }
        let mut store = store.lock().unwrap();
        if parts[0] == b"SET" {
            let mut refuse = refuse.lock().unwrap();
            if *refuse > 0 {
                *refuse -= 1;
                writer.write_all(b"-BUSY later\r\n")?;
                continue;
            }
            store.insert(parts[1].clone(), parts[2].clone());
            writer.write_all(b"+OK\r\n")?;
        } else if let Some(value) = store.get(&parts[1]) {
            let mut reply = format!("${}\r\n", value.len()).into_bytes();
            reply.extend_from_slice(value);
            reply.extend_from_slice(b"\r\n");
            // Sends the reply in two writes, so that it can arrive in two reads.
            let (first, second) = reply.split_at(reply.len() / 2);
            writer.write_all(first)?;
            writer.write_all(second)?;
        } else {
            writer.write_all(b"$-1\r\n")?;
        }
    }
}

fn start_server(refuse: u32) -> (String, Store) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let store = Store::default();
    let shared = store.clone();
    let refuse = Arc::new(Mutex::new(refuse));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let store = shared.clone();
            let refuse = refuse.clone();
            std::thread::spawn(move || serve_resp(stream.unwrap(), &store, &refuse));
        }
    });
    (addr, store)
}

fn build_setup(keys: u64, value_size: usize) -> Setup {
    Setup {
        part: Part { index: 0, count: 1 },
        connections: 3,
        depth: 4,
        if_present: false,
        workload: Workload {
            keys,
            key_size: 1,
            value_size: value_size as u32,
            mix: Mix { read: 100, ..Mix::default() },
            ..Workload::default()
        },
        prefix: "k:".to_owned(),
        seed: 1,
        checks_content: true,
        timeout: Duration::from_secs(60),
    }
}

fn run_plan(addr: &str, setup: Setup, plan: Plan) -> PhaseResult {
    let mut generator = Generator::open(RespDriver::new(addr), setup).unwrap();
    let plan = Plan { interval: Duration::from_secs(1), ..plan };
    generator.run(plan, &Signals::default(), drop).unwrap()
}

fn plan_fill() -> Plan {
    Plan { is_fill: true, ..Plan::default() }
}

fn plan_requests(count: u64) -> Plan {
    Plan { requests: Some(count), ..Plan::default() }
}

#[test]
fn fill_repeats_refused_writes() {
    let (addr, store) = start_server(7);
    let filled = run_plan(&addr, build_setup(500, 100), plan_fill());
    assert_eq!(store.lock().unwrap().len(), 500);
    assert_eq!(filled.window.successes, 500);
    assert_eq!(filled.recorder.errors["BUSY"], 7);
    let read = run_plan(&addr, build_setup(500, 100), plan_requests(2000));
    let get = read.recorder.summarize_op(Op::Get).unwrap();
    assert_eq!((get.count, get.missing), (2000, 0));
}

#[test]
fn reply_larger_than_read_buffer_is_reassembled() {
    let (addr, _store) = start_server(0);
    let setup = build_setup(6, 3 * READ_BUFFER_BYTES + 17);
    run_plan(&addr, setup.clone(), plan_fill());
    assert_eq!(run_plan(&addr, setup, plan_requests(60)).window.successes, 60);
}

#[test]
fn missing_and_wrong_values_are_counted_separately() {
    let (addr, store) = start_server(0);
    let read = || run_plan(&addr, build_setup(1, 20), plan_requests(1)).recorder;
    assert_eq!(read().summarize_op(Op::Get).unwrap().missing, 1);
    store.lock().unwrap().insert(b"k:000000000000".to_vec(), vec![0; 20]);
    assert_eq!(read().errors["wrong-content"], 1);
    store.lock().unwrap().insert(b"k:000000000000".to_vec(), vec![0; 21]);
    assert_eq!(read().errors["wrong-length"], 1);
}

#[test]
fn open_loop_sleeps_between_its_requests() {
    let count_sleeps = || {
        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        count.unwrap().trim().parse::<u64>().unwrap()
    };
    let (addr, _store) = start_server(0);
    let before = count_sleeps();
    run_plan(&addr, build_setup(10, 10), Plan { rate: Some(1000.0), ..plan_requests(1000) });
    assert!(count_sleeps() - before > 50);
}

#[test]
fn large_values_are_encoded_only_as_fast_as_they_are_sent() {
    for rate in [Some(1e6), None] {
        let (addr, store) = start_server(0);
        let setup = Setup { connections: 1, depth: 60, ..build_setup(10, 2 << 20) };
        let plan = Plan { rate, only_overwrites: true, ..plan_requests(60) };
        assert_eq!(run_plan(&addr, setup.clone(), plan).window.successes, 60);
        let mut phase = Phase::new(plan, setup.part, || 0);
        let mut generator = Generator::open(RespDriver::new(&addr), setup).unwrap();
        let _stopped_server = store.lock().unwrap();
        match rate {
            Some(rate) => generator.send_due_requests(rate, 1_000_000_000, &mut phase),
            None => generator.refill_connection(0, &mut phase),
        }
        assert!((1..40).contains(&phase.issued), "{}", phase.issued);
    }
}

#[test]
fn overwrites_add_no_key_whatever_the_workload() {
    let (addr, store) = start_server(0);
    let mut setup = build_setup(10, 10);
    setup.workload.mix = Mix { read: 50, insert: 50, ..Mix::default() };
    let result = run_plan(&addr, setup, Plan { only_overwrites: true, ..plan_requests(300) });
    assert_eq!(result.recorder.summarize_op(Op::Put).unwrap().count, 300);
    assert_eq!(store.lock().unwrap().len(), 10);
}

#[test]
fn open_loop_sends_at_the_fixed_rate() {
    let (addr, _store) = start_server(0);
    let result =
        run_plan(&addr, build_setup(10, 10), Plan { rate: Some(5_000.0), ..plan_requests(500) });
    assert_eq!(result.window.successes, 500);
    // The last of 500 requests is due 99.8 ms after the first.
    assert!(result.window.length >= Duration::from_micros(99_800), "{:?}", result.window);
    assert!(result.recorder.summarize_op(Op::Get).unwrap().response_us.is_some());
}

#[test]
fn read_modify_write_writes_and_counts_once() {
    let (addr, store) = start_server(0);
    let mut setup = build_setup(1, 10);
    setup.workload.mix = Mix { read_modify_write: 100, ..Mix::default() };
    let result = run_plan(&addr, setup, plan_requests(20));
    assert_eq!(result.recorder.summarize_op(Op::Rmw).unwrap().count, 20);
    assert_eq!(store.lock().unwrap().len(), 1);
}

/// Replies to the PING of the first connection, then closes or ignores it; serves a second one.
fn start_failing_server(closes: bool) -> (String, Store) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let store = Store::default();
    let shared = store.clone();
    std::thread::spawn(move || {
        let (mut first, _) = listener.accept()?;
        first.read_exact(&mut [0; 6])?;
        first.write_all(b"+PONG\r\n")?;
        let _open = (!closes).then_some(first);
        serve_resp(listener.accept()?.0, &shared, &Mutex::new(0))
    });
    (addr, store)
}

#[test]
fn lost_connection_is_reported_and_replaced() {
    let (addr, store) = start_failing_server(true);
    let result = run_plan(&addr, Setup { connections: 1, ..build_setup(10, 10) }, plan_fill());
    assert_eq!(result.recorder.errors["connection-lost"], 4);
    let events: Vec<_> = result.events.iter().map(|event| &event.what).collect();
    assert_eq!(events, ["connection-lost", "reconnected"]);
    assert_eq!(store.lock().unwrap().len(), 10);
}

#[test]
fn run_against_silent_or_refusing_server_ends() {
    let open = |addr: &str| {
        let setup = Setup { connections: 1, ..build_setup(10, 10) };
        let mut generator = Generator::open(RespDriver::new(addr), setup).unwrap();
        generator.setup.timeout = Duration::from_millis(50);
        generator
    };
    let stop = Signals::default();
    let silent = open(&start_failing_server(false).0).run(plan_requests(4), &stop, drop).unwrap();
    assert_eq!(silent.recorder.errors["timeout"], 4);
    let refused = open(&start_server(u32::MAX).0).run(plan_fill(), &stop, drop).unwrap();
    assert!(refused.ended_early.unwrap().contains("no request has succeeded"));
}
