//! More input at once than the receive buffers hold.

use std::sync::mpsc::{self, Receiver, Sender};

use super::*;

/// Stops the core at a `!` until the test lets it go on.
struct Recorder {
    peer: Cell<Option<ConnId>>,
    client_bytes: Cell<usize>,
    /// The bytes of clients so far: at a new connection, a stop, or input of the peer.
    events: Sender<usize>,
    resumption: Receiver<()>,
}

impl ConnectionHandler for Recorder {
    fn connect(&self, conn: ConnId, kind: ConnKind) {
        self.peer.set(self.peer.get().or((kind == ConnKind::Peer).then_some(conn)));
        self.events.send(0).unwrap();
    }

    fn receive(&self, conn: ConnId, bytes: &[u8]) {
        if Some(conn) != self.peer.get() {
            return self.client_bytes.update(|total| total + bytes.len());
        }
        self.events.send(self.client_bytes.get()).unwrap();
        if bytes == b"!" {
            self.resumption.recv().unwrap();
        }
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

/// A peer sends after the clients. Returns how many of their bytes the handler gets first, and all.
fn race_clients(count: usize, bytes: usize) -> (usize, usize) {
    let [clients, peers] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = [&clients, &peers].map(|listener| listener.local_addr().unwrap());
    let ((events, seen), (resume, resumption)) = (mpsc::channel(), mpsc::channel());
    let recorder = Recorder { peer: None.into(), client_bytes: 0.into(), events, resumption };
    let (client_listener, peer_listener) = (Some(clients), Some(peers));
    let options = ServeOptions { client_listener, peer_listener, ..ServeOptions::default() };
    let mut parts = Some((recorder, options));
    let config = CoresConfig { cpus: executor::available_cpus()[..1].to_vec() };
    let cores = executor::start_each(&config, |_| {
        let (recorder, options) = parts.take().unwrap();
        move |context| async move { context.env.serve(Rc::new(recorder), options).await }
    });
    let open = |address| (connect(address), seen.recv().unwrap()).0;
    let mut uploads = Vec::from_iter((0..count).map(|_| open(addresses[0])));
    let mut peer = open(addresses[1]);
    peer.write_all(b"!").unwrap();
    seen.recv().unwrap();
    let mut sent = 0;
    for upload in &mut uploads {
        upload.set_nonblocking(true).unwrap();
        sent += upload.write(&vec![0; bytes]).unwrap();
    }
    peer.write_all(b"?").unwrap();
    resume.send(()).unwrap();
    let earlier = seen.recv().unwrap();
    stop_server(cores.unwrap());
    (earlier, sent)
}

#[test]
fn peers_come_first_in_a_turn() {
    assert_eq!(race_clients(3, 10), (0, 30));
}

#[test]
fn message_of_a_peer_passes_the_uploads_of_clients() {
    let (earlier, sent) = race_clients(100, 1 << 20);
    // The buffers hold 4 MiB, and the kernel looks at 20 new events in a turn.
    assert!(earlier < sent / 2, "{earlier} of {sent}");
}
