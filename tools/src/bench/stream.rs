//! A socket of the benchmark, with TLS or without; blocking at first, then non-blocking.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use coronet_net::client::tls::parse_server_name;
use rustls::ClientConnection;

use crate::common::login::Login;

pub struct Stream<S = TcpStream> {
    pub socket: S,
    tls: Option<Box<ClientConnection>>,
}

impl Stream {
    /// Performs the handshake if this process uses TLS. `addr`: the dialed `host:port`.
    pub fn open(mut socket: TcpStream, addr: &str) -> io::Result<Self> {
        let login = Login::current();
        let Some(config) = &login.tls else {
            if login.credentials.is_some() && !socket.peer_addr()?.ip().is_loopback() {
                return Err(io::Error::other("a password needs TLS: add --ca FILE"));
            }
            return Ok(Stream { socket, tls: None });
        };
        let name = parse_server_name(addr)?;
        let mut tls = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)?;
        }
        Ok(Stream { socket, tls: Some(Box::new(tls)) })
    }

    pub fn into_nonblocking(self) -> io::Result<Stream<mio::net::TcpStream>> {
        self.socket.set_nonblocking(true)?;
        Ok(Stream { socket: mio::net::TcpStream::from_std(self.socket), tls: self.tls })
    }
}

impl<S> Stream<S> {
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }
}

impl<S: Read> Read for Stream<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.read(buffer) };
        while tls.wants_read() && tls.read_tls(&mut self.socket)? > 0 {
            tls.process_new_packets().map_err(io::Error::other)?;
        }
        tls.reader().read(buffer)
    }
}

impl<S: Write> Write for Stream<S> {
    /// With TLS, accepted bytes may wait for [`Self::flush`] if the socket is full.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        let Some(tls) = &mut self.tls else { return self.socket.write(bytes) };
        let accepted = tls.writer().write(bytes)?;
        match self.flush() {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(accepted),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            tls.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}
