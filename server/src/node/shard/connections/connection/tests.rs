use std::time::Duration;

use coronet_front_end::{FrontEndConfig, FrontEndProtocol, ReadContext};

use super::super::timeouts::check_timeouts;
use super::*;

fn from_seconds(seconds: u64) -> Nanos {
    Nanos(seconds * 1_000_000_000)
}

#[test]
fn connection_times_out_only_while_it_waits_for_the_client() {
    let limits = Limits { idle_timeout: Duration::from_secs(60), ..Limits::default() };
    let mut conn = Connection::new(from_seconds(0));
    assert_eq!(check_timeouts(&conn, &limits, from_seconds(9)), None);
    assert_eq!(check_timeouts(&conn, &limits, from_seconds(10)), Some(Timeout::Hello));
    conn.has_greeted = true;
    conn.input.record_partial_frame(true, false, from_seconds(10));
    conn.input.record_partial_frame(true, false, from_seconds(39));
    assert_eq!(check_timeouts(&conn, &limits, from_seconds(39)), None);
    assert_eq!(check_timeouts(&conn, &limits, from_seconds(40)), Some(Timeout::PartialFrame));
    conn.input.record_partial_frame(false, false, from_seconds(40));
    conn.in_flight.start_request(10);
    assert_eq!(check_timeouts(&conn, &limits, from_seconds(100)), None);
    conn.in_flight.finish_request(10);
    assert_eq!(check_timeouts(&conn, &limits, from_seconds(100)), Some(Timeout::Idle));
}

#[test]
fn each_limit_pauses_input_until_there_is_room() {
    let limits = Limits {
        max_in_flight: 2,
        max_in_flight_bytes: 100,
        max_output_bytes: 10,
        ..Limits::default()
    };
    let mut conn = Connection::new(from_seconds(0));
    assert!(!conn.report_pause(&limits));
    conn.in_flight.start_request(1);
    conn.in_flight.start_request(1);
    assert!(conn.has_pause_changed(&limits) && conn.report_pause(&limits));
    conn.in_flight.finish_request(1);
    assert!(conn.has_pause_changed(&limits) && !conn.report_pause(&limits));
    conn.in_flight.start_request(200);
    conn.in_flight.finish_request(1);
    assert!(conn.is_full(&limits));
    conn.in_flight.finish_request(200);
    conn.output.extend_from_slice(&[0; 10]);
    assert!(conn.is_full(&limits));
    let mut out = Vec::new();
    conn.drain_output(&mut out);
    assert_eq!(out.len(), 10);
    assert!(!conn.is_full(&limits));
}

#[test]
fn replies_that_wait_for_earlier_ones_take_room() {
    let config = FrontEndConfig { limits: coronet_net::Limits::new(64, 4096), partitions: 16 };
    let mut front_end = FrontEnd::new(FrontEndProtocol::Http, config, [1, 2]);
    let context = ReadContext { now: 0, writes_are_ordered: true };
    let requests = b"GET /kv/a HTTP/1.1\r\n\r\nGET /unknown HTTP/1.1\r\n\r\n";
    assert_eq!(front_end.read_requests(requests, context), requests.len());
    let mut conn = Connection::with_front_end(from_seconds(0), front_end);
    assert!(!conn.has_output() && conn.output_len() > 100);
    conn.output.extend_from_slice(&[0; 10]);
    let limits = Limits { max_output_bytes: 50, max_in_flight_bytes: 50, ..Limits::default() };
    assert!(!conn.has_room_for_reply(&limits, 0));
}

#[test]
fn requests_on_a_busy_connection_count_from_their_own_arrival() {
    let mut conn = Connection::new(from_seconds(0));
    for second in 1..60 {
        conn.input.record_arrival(from_seconds(second));
        conn.buffer_input(b"the end of a frame, and the start of the next");
        let input = conn.input.take();
        conn.return_input(input, 20, from_seconds(second));
        assert_eq!(conn.input.arrived(), from_seconds(second));
    }
    let input = conn.input.take();
    conn.return_input(input, 0, from_seconds(90));
    assert_eq!(conn.input.arrived(), from_seconds(59), "nothing was executed");
}

#[test]
fn unused_input_is_returned_unless_closing() {
    let mut conn = Connection::new(from_seconds(0));
    conn.buffer_input(b"abcdef");
    let input = conn.input.take();
    conn.return_input(input, 4, from_seconds(5));
    assert_eq!(conn.input.take(), b"ef");
    conn.is_closing = true;
    conn.buffer_input(b"x");
    assert!(!conn.has_input());
}

/// The clock stands still during a turn, and a request can arrive with the TLS handshake.
#[test]
fn input_in_the_turn_that_opens_the_connection_is_noticed() {
    let mut conn = Connection::new(from_seconds(1));
    assert!(!conn.input.has_ever_received());
    conn.input.record_arrival(from_seconds(1));
    assert!(conn.input.has_ever_received());
}
