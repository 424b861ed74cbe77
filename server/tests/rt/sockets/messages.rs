//! Messages between cores.

use super::*;

/// Sends each message back to the other core.
struct PingPong {
    env: RtEnv,
    left: Cell<u64>,
    received: Arc<AtomicU64>,
}

impl ConnectionHandler for PingPong {
    fn connect(&self, _: ConnId, _: ConnKind) {}
    fn receive(&self, _: ConnId, _: &[u8]) {}
    fn disconnect(&self, _: ConnId) {}

    fn release(&self, _: ConnId) -> Vec<u8> {
        Vec::new()
    }

    fn on_core_message(&self, message: CoreMessage) {
        self.received.fetch_add(1, Ordering::Relaxed);
        if self.left.get() > 0 {
            self.left.set(self.left.get() - 1);
            self.env.send(CoreId(1 - self.env.core().0), message);
        }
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

/// Core 0 sends `pings` messages, and each core sends up to `replies` back. Stops the cores once
/// `awaited` messages have arrived, and returns the final count.
fn exchange_pings(pings: u64, replies: u64, awaited: u64) -> u64 {
    let received = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&received);
    let (_, cores) = start_server(2, 10, move |env| {
        if env.core() == CoreId(0) {
            (0..pings).for_each(|_| env.send(CoreId(1), CoreMessage::Ping));
        }
        PingPong { env, left: Cell::new(replies), received: Arc::clone(&counter) }
    });
    while received.load(Ordering::Relaxed) < awaited {
        thread::sleep(Duration::from_millis(5));
    }
    stop_server(cores);
    received.load(Ordering::Relaxed)
}

#[test]
fn messages_wake_sleeping_cores() {
    const ROUND_TRIPS: u64 = 50_000; // each way
    // With one message in flight, its receiver is asleep each time.
    exchange_pings(1, ROUND_TRIPS, 2 * ROUND_TRIPS);
}

#[test]
fn flood_of_messages_overflows_without_loss() {
    const FLOOD_MESSAGES: u64 = 100_000;
    assert_eq!(exchange_pings(FLOOD_MESSAGES, 0, FLOOD_MESSAGES), FLOOD_MESSAGES);
}
