//! Input that the handler ignores.

use std::sync::mpsc::{self, Sender};

use super::*;

/// The stream consists of uploads, of which the handler wants only the heads.
const UPLOAD_BYTES: usize = 6_000_001;
const HEAD_BYTES: usize = 100;

struct Refuser {
    position: Cell<usize>,
    input: Sender<Vec<u8>>,
}

impl ConnectionHandler for Refuser {
    fn connect(&self, _: ConnId, _: ConnKind) {}

    fn receive(&self, _: ConnId, bytes: &[u8]) {
        self.position.update(|at| at + bytes.len());
        self.input.send(bytes.to_vec()).unwrap();
    }

    fn count_ignored_bytes(&self, _: ConnId) -> usize {
        let at = self.position.get() % UPLOAD_BYTES;
        if at < HEAD_BYTES { 0 } else { UPLOAD_BYTES - at }
    }

    fn disconnect(&self, _: ConnId) {}

    fn release(&self, _: ConnId) -> Vec<u8> {
        Vec::new()
    }

    fn next_dirty(&self) -> Option<ConnId> {
        None
    }

    fn take_output(&self, _: ConnId, _: &mut Vec<u8>) -> OutputState {
        OutputState::default()
    }

    fn tick(&self) {}
    fn drain(&self) {}

    fn in_flight(&self) -> usize {
        0
    }
}

#[test]
fn ignored_bytes_arrive_as_zeros_and_the_others_in_their_places() {
    let (input, pieces) = mpsc::channel();
    let (address, cores) =
        start_server(1, 10, move |_| Refuser { position: 0.into(), input: input.clone() });
    let mut stream = connect(address);
    (1..=4).for_each(|number| stream.write_all(&vec![number; UPLOAD_BYTES]).unwrap());
    // The server stops during a discard.
    stream.write_all(&vec![5; 1 << 20]).unwrap();
    let mut received = Vec::new();
    while received.len() < 4 * UPLOAD_BYTES + (1 << 20) {
        received.extend(pieces.recv_timeout(Duration::from_secs(60)).unwrap());
    }
    assert_eq!(stop_server(cores).received, received.len() as u64);
    for (upload, number) in received.chunks(UPLOAD_BYTES).zip(1..) {
        assert_eq!(upload[..HEAD_BYTES], [number; HEAD_BYTES]);
    }
    assert!(received.iter().filter(|byte| **byte == 0).count() > received.len() / 2);
}
