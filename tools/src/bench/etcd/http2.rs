//! The client side of one HTTP/2 connection: streams, settings and flow control.

use std::collections::BTreeMap;

use super::build_error;
use super::frame::{
    ACK, DATA, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, MAX_PAYLOAD_BYTES, MAX_U31, PADDED,
    PING, PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};
use super::hpack::{HeaderEncoder, StatusDecoder};
use super::protobuf::Method;
use crate::bench::driver::BenchError;

const SETTING_INITIAL_WINDOW: u16 = 4;
/// Every window starts at this size.
pub const DEFAULT_WINDOW_BYTES: u32 = 65_535;
/// The receive window of the connection and of each stream. It is far above what is in flight, so
/// it never delays the server, and it bounds a response.
const RECEIVE_WINDOW_BYTES: u32 = 1 << 30;
/// Received bytes are returned to the connection's window in steps of this size.
pub const WINDOW_UPDATE_BYTES: usize = 1 << 20;

pub struct Call {
    /// The generator's id of the request.
    pub id: u64,
    pub method: Method,
    request: Vec<u8>,
    /// Bytes of `request` that are in DATA frames.
    sent: usize,
    /// Sum of the WINDOW_UPDATE frames of the stream.
    granted: usize,
    pub response: Vec<u8>,
}

pub enum CallEnd {
    Status(u8),
    NoStatus,
    Reset,
}

pub enum Progress<'a> {
    Pending,
    Ended { call: &'a Call, end: CallEnd },
}

pub struct Http2State {
    /// By stream id.
    calls: BTreeMap<u32, Call>,
    /// Holds the response that the last outcome borrows.
    last_ended: Option<Call>,
    pub(super) next_stream: u32,
    /// Bytes of DATA that the server accepts on the connection.
    send_window: usize,
    /// Bytes of DATA that the server accepts on a new stream.
    initial_stream_window: usize,
    /// Bytes of DATA received since the last WINDOW_UPDATE.
    received: usize,
    /// Acknowledgments and window updates for the next batch.
    control_frames: Vec<u8>,
    encoder: HeaderEncoder,
    decoder: StatusDecoder,
}

impl Default for Http2State {
    fn default() -> Http2State {
        Http2State {
            calls: BTreeMap::new(),
            last_ended: None,
            next_stream: 1,
            send_window: DEFAULT_WINDOW_BYTES as usize,
            initial_stream_window: DEFAULT_WINDOW_BYTES as usize,
            received: 0,
            control_frames: Vec::new(),
            encoder: HeaderEncoder::default(),
            decoder: StatusDecoder::default(),
        }
    }
}

/// The first bytes of a connection; they open both receive windows.
pub fn build_preface() -> Vec<u8> {
    let mut out = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let mut setting = SETTING_INITIAL_WINDOW.to_be_bytes().to_vec();
    setting.extend_from_slice(&RECEIVE_WINDOW_BYTES.to_be_bytes());
    Frame { kind: SETTINGS, flags: 0, stream: 0, payload: &setting }.write(&mut out);
    write_window_update(&mut out, RECEIVE_WINDOW_BYTES - DEFAULT_WINDOW_BYTES);
    out
}

fn write_window_update(out: &mut Vec<u8>, bytes: u32) {
    Frame { kind: WINDOW_UPDATE, flags: 0, stream: 0, payload: &bytes.to_be_bytes() }.write(out);
}

impl Http2State {
    /// Opens a stream; `write_pending` sends the request.
    pub fn start_call(&mut self, out: &mut Vec<u8>, id: u64, method: Method, request: Vec<u8>) {
        let stream = self.next_stream;
        self.next_stream += 2;
        let mut block = Vec::new();
        self.encoder.write_call(&mut block, method.path());
        Frame { kind: HEADERS, flags: END_HEADERS, stream, payload: &block }.write(out);
        let call = Call { id, method, request, sent: 0, granted: 0, response: Vec::new() };
        self.calls.insert(stream, call);
    }

    /// Appends control frames, then as much of the requests as the windows allow, oldest first.
    pub fn write_pending(&mut self, out: &mut Vec<u8>) -> Result<(), BenchError> {
        if self.next_stream > MAX_U31 {
            return Err(BenchError::Unavailable("the connection has used all stream ids".into()));
        }
        out.append(&mut self.control_frames);
        for (&stream, call) in &mut self.calls {
            let allowed = call.request.len().min(self.initial_stream_window + call.granted);
            while call.sent < allowed && self.send_window > 0 {
                let length = (allowed - call.sent).min(self.send_window).min(MAX_PAYLOAD_BYTES);
                let payload = &call.request[call.sent..][..length];
                call.sent += length;
                self.send_window -= length;
                let flags = if call.sent == call.request.len() { END_STREAM } else { 0 };
                Frame { kind: DATA, flags, stream, payload }.write(out);
            }
        }
        Ok(())
    }

    pub fn receive_frame(&mut self, frame: &Frame<'_>) -> Result<Progress<'_>, BenchError> {
        let mut end = None;
        match frame.kind {
            DATA | HEADERS if frame.has_flag(PADDED | PRIORITY) => {
                return Err(build_error("an HTTP/2 frame with padding or priority"));
            }
            HEADERS if !frame.has_flag(END_HEADERS) => {
                return Err(build_error("HTTP/2 headers in more than one frame"));
            }
            PUSH_PROMISE => return Err(build_error("an HTTP/2 server push")),
            GOAWAY => return Err(BenchError::Unavailable("the server sent GOAWAY".into())),
            DATA => {
                self.receive_data(frame)?;
                end = frame.has_flag(END_STREAM).then_some(CallEnd::NoStatus);
            }
            HEADERS => {
                let status = self.decoder.find_status(frame.payload)?;
                if frame.has_flag(END_STREAM) {
                    end = Some(status.map_or(CallEnd::NoStatus, CallEnd::Status));
                }
            }
            RST_STREAM => end = Some(CallEnd::Reset),
            SETTINGS if !frame.has_flag(ACK) => self.apply_settings(frame.payload)?,
            PING if !frame.has_flag(ACK) => {
                Frame { flags: ACK, ..*frame }.write(&mut self.control_frames);
            }
            WINDOW_UPDATE => self.extend_window(frame)?,
            // The RFC requires that unknown frames are ignored.
            _ => {}
        }
        let Some(end) = end else { return Ok(Progress::Pending) };
        // A server that rejects a request early resets the stream after its trailers.
        let Some(call) = self.calls.remove(&frame.stream) else { return Ok(Progress::Pending) };
        Ok(Progress::Ended { call: self.last_ended.insert(call), end })
    }

    fn receive_data(&mut self, frame: &Frame<'_>) -> Result<(), BenchError> {
        self.received += frame.payload.len();
        if self.received >= WINDOW_UPDATE_BYTES {
            write_window_update(&mut self.control_frames, self.received as u32);
            self.received = 0;
        }
        if let Some(call) = self.calls.get_mut(&frame.stream) {
            if call.response.len() + frame.payload.len() > RECEIVE_WINDOW_BYTES as usize {
                return Err(build_error("a response that exceeds the window of its stream"));
            }
            call.response.extend_from_slice(frame.payload);
        }
        Ok(())
    }

    /// Ignores a limit on concurrent streams: the server resets those above it.
    fn apply_settings(&mut self, payload: &[u8]) -> Result<(), BenchError> {
        let (settings, []) = payload.as_chunks::<6>() else {
            return Err(build_error("truncated HTTP/2 settings"));
        };
        for &[high, low, value @ ..] in settings {
            if u16::from_be_bytes([high, low]) == SETTING_INITIAL_WINDOW {
                self.initial_stream_window = u32::from_be_bytes(value) as usize;
            }
        }
        Frame { kind: SETTINGS, flags: ACK, stream: 0, payload: &[] }
            .write(&mut self.control_frames);
        Ok(())
    }

    fn extend_window(&mut self, frame: &Frame<'_>) -> Result<(), BenchError> {
        let increment = frame.payload.try_into().map(u32::from_be_bytes);
        let increment = increment.map_err(|_| build_error("a malformed WINDOW_UPDATE"))? & MAX_U31;
        let window = match self.calls.get_mut(&frame.stream) {
            Some(call) => &mut call.granted,
            None if frame.stream == 0 => &mut self.send_window,
            None => return Ok(()),
        };
        *window += increment as usize;
        if *window > MAX_U31 as usize {
            return Err(build_error("an HTTP/2 window of 2 GiB or more"));
        }
        Ok(())
    }
}
