//! Checksums, logs and forwards requests, and replies in their order once a quorum has them.

use std::collections::VecDeque;
use std::io;
use std::mem::ManuallyDrop;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;

use crate::bare_ring::BareRing;
use crate::log::Log;

pub const CHECKSUM_BYTES: usize = 4;
type Checksum = [u8; CHECKSUM_BYTES];

pub struct Settings {
    /// `None` for reads.
    pub log_path: Option<PathBuf>,
    pub request_bytes: usize,
    pub reply_bytes: usize,
    /// None or two.
    pub peer_ports: Vec<u16>,
}

#[derive(Default)]
struct Peer {
    unconfirmed: VecDeque<Checksum>,
    confirmed: u64,
}

struct Replica {
    log: Option<Log>,
    /// Indexed by connection: the peers are the first connections of the ring.
    peers: Vec<Peer>,
    /// Requests of this turn, for the peers.
    forwarded: Vec<u8>,
    /// Connection and checksum of each request without a reply, oldest first.
    waiting: VecDeque<(usize, Checksum)>,
    replied: u64,
    reply: Vec<u8>,
    has_wrong_confirmation: bool,
}

/// Returns only after an error.
pub fn serve(listener: TcpListener, settings: &Settings) -> io::Result<()> {
    let log = settings.log_path.as_deref().map(Log::create).transpose()?;
    // The kernel may use the buffers of the ring until the process ends.
    let mut ring = ManuallyDrop::new(BareRing::new(Some(listener))?);
    let mut peers = Vec::new();
    for &port in settings.peer_ports.iter().take(if log.is_some() { 2 } else { 1 }) {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        ring.add_connection(socket.into(), Vec::new());
        peers.push(Peer::default());
    }
    let mut replica = Replica {
        log,
        peers,
        forwarded: Vec::new(),
        waiting: VecDeque::new(),
        replied: 0,
        reply: vec![7; settings.reply_bytes],
        has_wrong_confirmation: false,
    };
    let mut partials: Vec<Vec<u8>> = Vec::new();
    loop {
        ring.run_turn(false, &mut |connection, input, _| {
            if partials.len() <= connection {
                partials.resize(connection + 1, Vec::new());
            }
            let partial = &mut partials[connection];
            if connection < replica.peers.len() {
                split_frames(partial, input, CHECKSUM_BYTES, |sum| {
                    replica.confirm(connection, sum)
                });
            } else {
                let size = settings.request_bytes;
                split_frames(partial, input, size, |request| replica.accept(connection, request));
            }
        })?;
        replica.finish_turn(&mut ring)?;
    }
}

/// `partial` keeps the start of a frame that is cut off; whole frames are not copied.
fn split_frames(partial: &mut Vec<u8>, input: &[u8], size: usize, mut on_frame: impl FnMut(&[u8])) {
    let missing = (size - partial.len()) % size;
    let (end, input) = input.split_at(missing.min(input.len()));
    partial.extend_from_slice(end);
    if partial.len() == size {
        on_frame(partial);
        partial.clear();
    }
    let frames = input.chunks_exact(size);
    partial.extend_from_slice(frames.remainder());
    frames.for_each(on_frame);
}

impl Replica {
    fn accept(&mut self, connection: usize, request: &[u8]) {
        let checksum = coronet_crc::crc32c(request).to_le_bytes();
        if let Some(log) = &mut self.log {
            log.append(&checksum, request);
        }
        if !self.peers.is_empty() {
            self.forwarded.extend_from_slice(request);
        }
        self.peers.iter_mut().for_each(|peer| peer.unconfirmed.push_back(checksum));
        self.waiting.push_back((connection, checksum));
    }

    fn confirm(&mut self, connection: usize, checksum: &[u8]) {
        let peer = &mut self.peers[connection];
        let expected = peer.unconfirmed.pop_front();
        self.has_wrong_confirmation |= expected.is_none_or(|expected| expected != checksum);
        peer.confirmed += 1;
    }

    fn finish_turn(&mut self, ring: &mut BareRing) -> io::Result<()> {
        if self.has_wrong_confirmation {
            return Err(io::Error::other(
                "a peer replied with a wrong checksum: start it with the same request size and \
                 replies of 4 bytes",
            ));
        }
        (0..self.peers.len()).for_each(|connection| ring.send(connection, &self.forwarded));
        self.forwarded.clear();
        let local = match &mut self.log {
            Some(log) => log.commit(ring)?,
            None => self.replied + self.waiting.len() as u64,
        };
        let complete = self.count_complete(local);
        for (connection, checksum) in self.waiting.drain(..(complete - self.replied) as usize) {
            self.reply[..CHECKSUM_BYTES].copy_from_slice(&checksum);
            ring.send(connection, &self.reply);
        }
        self.replied = complete;
        Ok(())
    }

    /// Returns how many requests two replicas have, given that this one has `local`.
    fn count_complete(&self, local: u64) -> u64 {
        match &self.peers[..] {
            [] => local,
            [peer] => local.min(peer.confirmed),
            [a, b, ..] => local.clamp(a.confirmed.min(b.confirmed), a.confirmed.max(b.confirmed)),
        }
    }
}
