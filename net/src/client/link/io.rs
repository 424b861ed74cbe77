//! Socket I/O of a link: the handshake, then reading and writing until the connection ends.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{LinkInner, Reply};
use crate::TLS_ALERT;
use crate::client::ClientError;
#[cfg(feature = "tls")]
use crate::client::tls::describe_failure;
use crate::codec::{ErrorReply, Hello, HelloReply, Request};
use crate::error::{ErrorCode, Status};
use crate::frame::{ParseOutcome, ReplyFrame, RequestHeader};
use crate::op::Op;

/// Free buffer space for each read. Grows to the length of the next frame once that is known.
const MIN_READ_BYTES: usize = 64 << 10;

/// Empty buffers with a larger capacity are freed.
const MAX_IDLE_BUFFER_BYTES: usize = 1 << 20;

/// Longest reply to HELLO. The node's own limit is not known yet.
const MAX_HELLO_REPLY_BYTES: u32 = 1 << 20;

/// Sends HELLO and waits for the reply. Also returns the bytes read after it.
pub(super) async fn exchange_hello(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    hello: &Hello<'_>,
) -> Result<(HelloReply, Vec<u8>), ClientError> {
    let mut output = Vec::new();
    Request::Hello(*hello).encode(&RequestHeader::new(Op::Hello, 0), None, &mut output);
    stream.write_all(&output).await.map_err(to_handshake_error)?;
    stream.flush().await.map_err(to_handshake_error)?;
    let mut input = Vec::with_capacity(4096);
    loop {
        if input.starts_with(&TLS_ALERT) {
            let text = "this port requires TLS: enable it in the client".to_owned();
            return Err(ClientError::Server {
                code: ErrorCode::Unauthenticated,
                text,
                possibly_applied: false,
            });
        }
        let parsed = ReplyFrame::parse(&input, MAX_HELLO_REPLY_BYTES).map_err(|error| {
            ClientError::Protocol(detect_other_protocol(&input).unwrap_or(error.to_string()))
        })?;
        if let ParseOutcome::Frame { frame, consumed } = parsed {
            let reply = decode_hello_reply(&frame)?;
            input.drain(..consumed);
            return Ok((reply, input));
        }
        if stream.read_buf(&mut input).await.map_err(to_handshake_error)? == 0 {
            return Err(ClientError::ConnectionLost { possibly_applied: false });
        }
    }
}

fn to_handshake_error(error: io::Error) -> ClientError {
    match error.kind() {
        // In TLS 1.3, a node refuses a certificate after the client has finished its handshake.
        #[cfg(feature = "tls")]
        io::ErrorKind::InvalidData => ClientError::Server {
            code: ErrorCode::Unauthenticated,
            text: format!("TLS: {}; check the client certificate", describe_failure(&error)),
            possibly_applied: false,
        },
        _ => ClientError::ConnectionLost { possibly_applied: false },
    }
}

/// Recognizes the reply of a server that did not understand HELLO.
fn detect_other_protocol(input: &[u8]) -> Option<String> {
    let protocol = match input {
        [b'H', b'T', b'T', b'P', ..] => "HTTP",
        [b'-', b'A'..=b'Z', b'A'..=b'Z', ..] => "RESP (Redis)",
        _ => return None,
    };
    Some(format!("this port speaks {protocol}, not Coronet's binary protocol: check the port"))
}

fn decode_hello_reply(frame: &ReplyFrame<'_>) -> Result<HelloReply, ClientError> {
    match frame.header.status {
        Status::Ok if frame.header.op == Op::Hello.to_u8() => {
            let reply = HelloReply::decode(frame.body)?;
            if reply.features & HelloReply::FEATURES != HelloReply::FEATURES {
                return Err(ClientError::Protocol(
                    "the node runs release 0.1.0: upgrade it".to_owned(),
                ));
            }
            Ok(reply)
        }
        Status::Error(code) => {
            let text = ErrorReply::decode(frame.body).unwrap_or_default().text.to_owned();
            Err(ClientError::Server { code, text, possibly_applied: false })
        }
        Status::Ok | Status::NotFound => Err(ClientError::Protocol(format!(
            "the first reply has operation {}, expected HELLO: check the port",
            frame.header.op
        ))),
    }
}

/// Closes the link when the task ends, even if it panics or is aborted.
struct CloseOnDrop(Arc<LinkInner>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The connection's task: runs until the socket fails or either side closes the connection.
/// `surplus` is input that arrived with the handshake.
pub(super) async fn run_connection(
    stream: impl AsyncRead + AsyncWrite,
    surplus: Vec<u8>,
    shared: Arc<LinkInner>,
) {
    let guard = CloseOnDrop(shared);
    let (read, write) = tokio::io::split(stream);
    // Pending requests fail with `LinkError` whatever the error, so the results are dropped.
    tokio::select! {
        // The writer yields before each batch, so it cannot starve the reader.
        biased;
        // After a failed write, a dismissal may still wait to be read.
        Ok(()) = write_requests(write, &guard.0) => {}
        _ = read_replies(read, surplus, &guard.0) => {}
    }
}

async fn write_requests(mut socket: impl AsyncWrite + Unpin, shared: &LinkInner) -> io::Result<()> {
    let mut batch = Vec::new();
    loop {
        shared.output_ready.notified().await;
        // Lets all ready tasks add their requests, so that one write carries them.
        tokio::task::yield_now().await;
        if !shared.take_output(&mut batch) {
            return Ok(());
        }
        socket.write_all(&batch).await?;
        socket.flush().await?;
        shared.finish_batch();
        if batch.capacity() > MAX_IDLE_BUFFER_BYTES {
            batch = Vec::new();
        }
    }
}

async fn read_replies(
    mut socket: impl AsyncRead + Unpin,
    mut input: Vec<u8>,
    shared: &LinkInner,
) -> io::Result<()> {
    loop {
        let need = deliver_replies(&mut input, shared)?;
        if input.is_empty() && input.capacity() > MAX_IDLE_BUFFER_BYTES {
            input = Vec::new();
        }
        input.reserve(need.saturating_sub(input.len()).max(MIN_READ_BYTES));
        if socket.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        shared.record_receipt();
    }
}

/// Delivers all complete frames. Returns the input length that the next frame needs.
fn deliver_replies(input: &mut Vec<u8>, shared: &LinkInner) -> io::Result<usize> {
    let mut consumed_total = 0;
    loop {
        match ReplyFrame::parse(&input[consumed_total..], shared.max_reply) {
            Ok(ParseOutcome::Frame { frame, consumed }) => {
                shared.deliver_reply(Reply { header: frame.header, body: frame.body.to_vec() });
                consumed_total += consumed;
            }
            Ok(ParseOutcome::Incomplete { need }) => {
                input.drain(..consumed_total);
                return Ok(need);
            }
            // The stream is damaged, or the node uses another protocol version.
            Err(error) => return Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{Notify, Semaphore};

    use super::*;
    use crate::frame::{FrameWriter, ReplyHeader};

    #[tokio::test]
    async fn dismissal_is_read_after_a_failed_write() {
        let shared = Arc::new(LinkInner {
            node: coronet_model::NodeId(1),
            state: Default::default(),
            output_ready: Notify::new(),
            output_written: Notify::new(),
            in_flight: Arc::new(Semaphore::new(1)),
            max_reply: 1000,
        });
        let permit = Arc::clone(&shared.in_flight).try_acquire_owned().unwrap();
        let result = shared.enqueue_request(permit, |_, output| output.push(0)).unwrap();
        let (input, mut node) = tokio::io::duplex(1000);
        let broken_output = tokio::io::duplex(1).0;
        let stream = tokio::io::join(input, broken_output);
        tokio::spawn(run_connection(stream, Vec::new(), Arc::clone(&shared)));
        while crate::client::lock(&shared.state).taken_bytes == 0 {
            tokio::task::yield_now().await;
        }
        let status = Status::Error(ErrorCode::ShuttingDown);
        let mut dismissal = Vec::new();
        FrameWriter::reply(&mut dismissal, &ReplyHeader::new(0, 0, status)).finish();
        node.write_all(&dismissal).await.unwrap();
        assert_eq!(result.await.unwrap().unwrap().status(), status);
    }
}
