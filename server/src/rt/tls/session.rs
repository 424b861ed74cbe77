//! Encrypts and decrypts the bytes of an established connection.

use std::io::{self, BufRead, Write};

use rustls::Connection;

use crate::node::access::Principal;

/// A TLS record holds at most 16 KiB of plaintext. Larger output is encrypted record by record, so
/// that rustls never holds a copy of all of it.
const RECORD_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub struct TlsSession {
    connection: Connection,
    pub principal: Option<Principal>,
}

impl TlsSession {
    pub(super) fn new(connection: Connection, principal: Option<Principal>) -> Self {
        TlsSession { connection, principal }
    }

    /// Passes the plain bytes of all complete records to `deliver`, first those that arrived with
    /// the handshake. Returns whether the other side has ended its stream.
    pub fn decrypt(
        &mut self,
        mut input: &[u8],
        mut deliver: impl FnMut(&[u8]),
    ) -> io::Result<bool> {
        loop {
            let state = self.connection.process_new_packets().map_err(io::Error::other)?;
            let mut reader = self.connection.reader();
            while let Ok(plain @ [_, ..]) = reader.fill_buf() {
                let len = plain.len();
                deliver(plain);
                reader.consume(len);
            }
            if state.peer_has_closed() || input.is_empty() {
                return Ok(state.peer_has_closed());
            }
            self.connection.read_tls(&mut input)?;
        }
    }

    /// Appends the records of `plain` to `into`, and the end of the stream if `is_last`.
    pub fn encrypt(&mut self, plain: &[u8], is_last: bool, into: &mut Vec<u8>) -> io::Result<()> {
        into.reserve(plain.len());
        for record in plain.chunks(RECORD_BYTES) {
            self.connection.writer().write_all(record)?;
            self.take_records(into)?;
        }
        if is_last {
            self.connection.send_close_notify();
        }
        self.take_records(into)
    }

    fn take_records(&mut self, into: &mut Vec<u8>) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(into)?;
        }
        Ok(())
    }
}
