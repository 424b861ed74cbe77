use super::frame::{
    ACK, DATA, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, MAX_PAYLOAD_BYTES, MAX_U31, PADDED,
    PING, RST_STREAM, SETTINGS, WINDOW_UPDATE, measure_frame,
};
use super::http2::{DEFAULT_WINDOW_BYTES, WINDOW_UPDATE_BYTES};
use super::*;

/// A RangeResponse with the value `v`.
const FOUND: &[u8] = b"\0\0\0\0\x05\x12\x03\x2A\x01v";

struct Client {
    driver: EtcdDriver,
    out: Output<Http2State>,
}

impl Client {
    /// The requests get the ids 0, 1, .. and the streams 1, 3, ..
    fn start(requests: &[WireRequest<'_>]) -> Client {
        let mut client = Client { driver: EtcdDriver::new("unused"), out: Output::default() };
        for (id, &request) in (0..).zip(requests) {
            client.driver.encode(&mut client.out, id, b"k", request);
        }
        client
    }

    fn send(&mut self) -> Vec<u8> {
        self.driver.finish_batch(&mut self.out).unwrap();
        std::mem::take(&mut self.out.bytes)
    }

    /// Returns the bytes of DATA in the next batch, and the streams that it ends.
    fn send_data(&mut self) -> (usize, Vec<u32>) {
        let batch = self.send();
        let mut rest = &batch[..];
        let mut bytes = 0;
        let mut ended = Vec::new();
        while let Some(frame) = rest.split_off(..measure_frame(rest).unwrap()) {
            if let Some(frame) = Frame::parse(frame).filter(|frame| frame.kind == DATA) {
                bytes += frame.payload.len();
                ended.extend(frame.has_flag(END_STREAM).then_some(frame.stream));
            }
        }
        (bytes, ended)
    }

    /// Lists the requests that `input` completes.
    fn receive(&mut self, mut input: &[u8]) -> Result<String, BenchError> {
        let mut completed = Vec::new();
        loop {
            match self.driver.parse(&mut self.out.state, input)? {
                ParsedReply::Reply { consumed, id, outcome } => {
                    completed.push(format!("{} {outcome:?}", id.unwrap()));
                    input = &input[consumed..];
                }
                ParsedReply::Skip(consumed) => input = &input[consumed..],
                ParsedReply::Incomplete(need) => {
                    assert!(need > input.len());
                    return Ok(completed.join(", "));
                }
            }
        }
    }
}

fn build_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    Frame { kind, flags, stream, payload }.write(&mut out);
    out
}

fn build_trailers(stream: u32, status: &str) -> Vec<u8> {
    let block = [b"\x00\x0Bgrpc-status", &[status.len() as u8][..], status.as_bytes()].concat();
    build_frame(HEADERS, END_HEADERS | END_STREAM, stream, &block)
}

fn build_window_update(stream: u32, bytes: u32) -> Vec<u8> {
    build_frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes())
}

fn build_found_reply() -> Vec<u8> {
    let headers = build_frame(HEADERS, END_HEADERS, 1, b"\x88");
    [headers, build_frame(DATA, 0, 1, FOUND), build_trailers(1, "0")].concat()
}

#[test]
fn interleaved_replies_complete_at_their_trailers() {
    let mut client = Client::start(&[WireRequest::Get, WireRequest::Delete]);
    assert_eq!(client.send_data(), (16, vec![1, 3]));
    let frames = [
        build_frame(DATA, 0, 1, &FOUND[..7]),
        build_frame(DATA, 0, 3, &[0; 5]),
        build_frame(DATA, 0, 1, &FOUND[7..]),
        build_trailers(3, "0"),
        build_trailers(1, "0"),
    ];
    assert_eq!(client.receive(&frames.concat()).unwrap(), "1 Stored, 0 Value([118])");
}

#[test]
fn conditional_write_is_a_transaction_that_fails_without_its_key() {
    for (response, outcome) in [
        (&b"\0\0\0\0\x0A\x0A\x02\x18\x07\x10\x01\x1A\x02\x12\x00"[..], "0 Stored"),
        (b"\0\0\0\0\x04\x0A\x02\x18\x07", "0 Failed(\"key-absent\")"),
    ] {
        let mut client = Client::start(&[]);
        client.driver.set_conditional(true);
        let put = WireRequest::Put { value: b"v", context: &[] };
        client.driver.encode(&mut client.out, 0, b"k", put);
        assert!(String::from_utf8_lossy(&client.send()).contains("/etcdserverpb.KV/Txn"));
        let reply = [build_frame(DATA, 0, 1, response), build_trailers(1, "0")].concat();
        assert_eq!(client.receive(&reply).unwrap(), outcome);
    }
}

#[test]
fn error_status_or_reset_fails_the_request_once() {
    let reset = build_frame(RST_STREAM, 0, 1, &[0; 4]);
    for (reply, kind) in [
        (build_trailers(1, "14"), "unavailable"),
        ([build_frame(DATA, 0, 1, FOUND), build_trailers(1, "2")].concat(), "grpc-status-2"),
        (build_frame(DATA, END_STREAM, 1, FOUND), "no-grpc-status"),
        (reset.clone(), "stream-reset"),
    ] {
        let mut client = Client::start(&[WireRequest::Get]);
        assert_eq!(client.receive(&reply).unwrap(), format!("0 Failed({kind:?})"));
        assert_eq!(client.receive(&reset).unwrap(), "");
    }
}

#[test]
fn request_waits_for_both_windows() {
    let mut client = Client::start(&[WireRequest::Put { value: &[0; 70_000], context: &[] }]);
    assert_eq!(client.send_data(), (DEFAULT_WINDOW_BYTES as usize, vec![]));
    client.receive(&build_window_update(0, 100)).unwrap();
    assert_eq!(client.send_data(), (0, vec![]));
    client.receive(&build_window_update(1, 1000)).unwrap();
    assert_eq!(client.send_data(), (100, vec![]));
    client.receive(&build_window_update(0, 10_000)).unwrap();
    assert_eq!(client.send_data(), (900, vec![]));
    client.receive(&build_frame(SETTINGS, 0, 0, b"\0\x04\0\x10\0\0")).unwrap();
    assert_eq!(client.send_data().1, [1]);
}

#[test]
fn settings_pings_and_data_are_acknowledged() {
    let mut client = Client::start(&[]);
    for (kind, payload) in [(SETTINGS, &b""[..]), (PING, b"12345678")] {
        let ack = build_frame(kind, ACK, 0, payload);
        client.receive(&build_frame(kind, 0, 0, payload)).unwrap();
        client.receive(&ack).unwrap();
        assert_eq!(client.send(), ack);
    }
    let data = build_frame(DATA, 0, 1, &[0; MAX_PAYLOAD_BYTES]);
    client.receive(&data.repeat(WINDOW_UPDATE_BYTES / MAX_PAYLOAD_BYTES)).unwrap();
    assert_eq!(client.send(), build_window_update(0, WINDOW_UPDATE_BYTES as u32));
}

#[test]
fn goaway_or_last_stream_id_ends_only_the_connection() {
    let mut client = Client::start(&[]);
    assert!(client.receive(&build_frame(GOAWAY, 0, 0, &[0; 8])).unwrap_err().is_unavailable());
    client.out.state.next_stream = MAX_U31;
    client.driver.encode(&mut client.out, 0, b"k", WireRequest::Get);
    assert!(client.driver.finish_batch(&mut client.out).unwrap_err().is_unavailable());
}

#[test]
fn truncated_reply_is_incomplete() {
    let reply = build_found_reply();
    for cut in 0..reply.len() {
        assert_eq!(Client::start(&[WireRequest::Get]).receive(&reply[..cut]).unwrap(), "");
    }
}

#[test]
fn malformed_frame_is_an_error() {
    for bad in [
        b"HTTP/1.1 400 Bad Request\r\n".to_vec(),
        build_frame(DATA, PADDED, 1, &[0]),
        build_frame(HEADERS, 0, 1, b"\x88"),
        build_frame(SETTINGS, 0, 0, &[0; 5]),
        build_frame(WINDOW_UPDATE, 0, 0, &[0; 3]),
        build_window_update(0, MAX_U31),
        build_trailers(1, "0"),
    ] {
        let result = Client::start(&[WireRequest::Get]).receive(&bad);
        assert!(matches!(result, Err(BenchError::Protocol(_))), "{bad:?}");
    }
}

#[test]
fn damaged_reply_does_not_panic() {
    let reply = build_found_reply();
    for at in 0..reply.len() {
        for byte in 0..=u8::MAX {
            let mut damaged = reply.clone();
            damaged[at] = byte;
            let mut client = Client::start(&[WireRequest::Get]);
            let _ = client.receive(&damaged);
            client.send();
        }
    }
}
