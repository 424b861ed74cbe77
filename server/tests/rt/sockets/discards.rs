//! Connections that rest between their reads, and input that the handler ignores.

use std::sync::mpsc::{self, Sender};

use super::*;

/// The stream consists of uploads, of which the handler wants only the heads.
const UPLOAD_BYTES: usize = 6_000_001;
const HEAD_BYTES: usize = 100;
const INPUT_TIME: Duration = Duration::from_millis(5);

struct Refuser {
    position: Cell<usize>,
    input: Sender<Vec<u8>>,
    /// Gets what each batch is charged. Input then takes [`INPUT_TIME`].
    charges: Option<Sender<(Duration, usize)>>,
    /// The rest after each batch. With one, the handler reads all input.
    debt: Duration,
}

impl Refuser {
    fn new(input: &Sender<Vec<u8>>) -> Self {
        Refuser { position: 0.into(), input: input.clone(), charges: None, debt: Duration::ZERO }
    }
}

impl ConnectionHandler for Refuser {
    fn connect(&self, _: ConnId, _: ConnKind) {}

    fn receive(&self, _: ConnId, bytes: &[u8]) {
        self.position.update(|at| at + bytes.len());
        self.input.send(bytes.to_vec()).unwrap();
        if self.charges.is_some() {
            std::thread::sleep(INPUT_TIME);
        }
    }

    fn charge_batch(&self, _: ConnId, time: Duration, resting: usize) -> Duration {
        self.charges.iter().for_each(|charges| charges.send((time, resting)).unwrap());
        self.debt
    }

    fn measure_rest(&self, _: ConnId) -> Option<Duration> {
        (self.position.get() > 0).then_some(self.debt.max(Duration::from_millis(2)))
    }

    fn count_ignored_bytes(&self, _: ConnId) -> usize {
        let at = self.position.get() % UPLOAD_BYTES;
        if at < HEAD_BYTES || !self.debt.is_zero() { 0 } else { UPLOAD_BYTES - at }
    }

    fn on_end_of_input(&self, conn: ConnId) {
        self.disconnect(conn);
    }

    fn disconnect(&self, _: ConnId) {
        drop(self.input.send(Vec::new()));
    }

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
    let (address, cores) = start_server(1, 10, move |_| Refuser::new(&input));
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

#[test]
fn resting_connection_delivers_all_input_and_its_end_or_reset() {
    for is_reset in [false, true] {
        let (input, pieces) = mpsc::channel();
        let (address, cores) = start_server(1, 10, move |_| Refuser::new(&input));
        let mut stream = connect(address);
        let next_piece = || pieces.recv_timeout(Duration::from_secs(60)).unwrap();
        // The longer pauses outlast a rest.
        for (byte, millis) in (1..).zip([0, 0, 0, 20, 0, 20, 20, 0]) {
            std::thread::sleep(Duration::from_millis(millis));
            stream.write_all(&[byte]).unwrap();
            assert_eq!(next_piece(), [byte]);
        }
        rustix::net::sockopt::set_socket_linger(&stream, is_reset.then_some(Duration::ZERO))
            .unwrap();
        drop(stream);
        assert!(next_piece().is_empty());
        assert_eq!(stop_server(cores).received, 8);
    }
}

#[test]
fn batch_is_charged_with_the_time_of_its_handler() {
    let ((input, _pieces), (charges, charged)) = (mpsc::channel(), mpsc::channel());
    let (address, cores) = start_server(1, 10, move |_| Refuser {
        charges: Some(charges.clone()),
        ..Refuser::new(&input)
    });
    let mut stream = connect(address);
    stream.write_all(&vec![1; UPLOAD_BYTES]).unwrap();
    let mut batches = std::iter::from_fn(|| charged.recv_timeout(Duration::from_secs(60)).ok());
    assert_eq!(batches.find(|(time, _)| *time >= INPUT_TIME).map(|(_, resting)| resting), Some(1));
    stop_server(cores);
}

/// A rest can be shortened by half, and no timer is early.
#[test]
fn connection_in_debt_rests_although_more_input_waits() {
    let debt = Duration::from_millis(400);
    let ((input, _pieces), (charges, charged)) = (mpsc::channel(), mpsc::channel());
    let (address, cores) = start_server(1, 10, move |_| Refuser {
        charges: Some(charges.clone()),
        debt,
        ..Refuser::new(&input)
    });
    let (stream, start) = (connect(address), std::time::Instant::now());
    let elapsed = std::thread::scope(|scope| {
        scope.spawn(|| while (&stream).write_all(&[1; 1 << 16]).is_ok() {});
        let count =
            (0..6).filter(|_| charged.recv_timeout(Duration::from_secs(60)).is_ok()).count();
        stream.shutdown(std::net::Shutdown::Both).unwrap();
        assert_eq!(count, 6);
        start.elapsed()
    });
    assert!(elapsed >= 5 * debt / 2, "{elapsed:?}");
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
    drop(stream);
    stop_server(cores);
}
