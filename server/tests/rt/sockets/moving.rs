//! Connections that move between cores.

use super::*;

#[derive(Default)]
struct Connection {
    input: Vec<u8>,
    output: Vec<u8>,
    moving_to: Option<CoreId>,
}

/// Collects input. `>` and a digit move the connection to that core; `?` returns the core's number
/// and the input since the last command.
struct MovingHandler {
    env: RtEnv,
    inputs: RefCell<BTreeMap<ConnId, Connection>>,
    dirty: RefCell<VecDeque<ConnId>>,
}

impl MovingHandler {
    fn new(env: RtEnv) -> Self {
        Self { env, inputs: RefCell::default(), dirty: RefCell::default() }
    }
}

impl ConnectionHandler for MovingHandler {
    fn connect(&self, conn: ConnId, _: ConnKind) {
        self.inputs.borrow_mut().insert(conn, Connection::default());
    }

    fn receive(&self, conn: ConnId, bytes: &[u8]) {
        let mut inputs = self.inputs.borrow_mut();
        let Connection { input, output, moving_to } = inputs.get_mut(&conn).unwrap();
        input.extend_from_slice(bytes);
        while moving_to.is_none() {
            let Some(at) = input.iter().position(|byte| b">?".contains(byte)) else { break };
            if input[at] == b'?' {
                output.push(b'0' + self.env.core().0 as u8);
                output.extend(input.drain(..=at));
            } else if let Some(digit) = input.get(at + 1) {
                let to = CoreId(u16::from(digit - b'0'));
                input.drain(at..at + 2);
                // A connection does not move to its own core, as with HELLO.
                *moving_to = (to != self.env.core()).then_some(to);
            } else {
                break;
            }
        }
        self.dirty.borrow_mut().push_back(conn);
    }

    fn on_end_of_input(&self, conn: ConnId) {
        self.dirty.borrow_mut().push_back(conn);
    }

    fn disconnect(&self, conn: ConnId) {
        self.inputs.borrow_mut().remove(&conn);
    }

    fn release(&self, conn: ConnId) -> Vec<u8> {
        self.inputs.borrow_mut().remove(&conn).unwrap().input
    }

    fn next_dirty(&self) -> Option<ConnId> {
        self.dirty.borrow_mut().pop_front()
    }

    fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        let mut inputs = self.inputs.borrow_mut();
        let Some(Connection { output, moving_to, .. }) = inputs.get_mut(&conn) else {
            return OutputState::default();
        };
        into.append(output);
        OutputState { hand_over: *moving_to, ..OutputState::default() }
    }

    fn tick(&self) {}

    fn drain(&self) {}

    fn in_flight(&self) -> usize {
        0
    }
}

#[test]
fn moving_between_cores_preserves_all_input() {
    let (address, cores) = start_server(3, 100, MovingHandler::new);
    let mut stream = connect(address);
    let mut expected = Vec::new();
    let mut sent = Vec::new();
    for round in 0..300usize {
        let to = round * 7 % 3;
        let text = "abcdefgh".repeat(round % 40);
        sent.extend_from_slice(format!(">{to}{text}?").as_bytes());
        expected.extend_from_slice(format!("{to}{text}?").as_bytes());
    }
    // Writes of 61 bytes split some commands.
    let mut writer = stream.try_clone().unwrap();
    let writing = thread::spawn(move || {
        for piece in sent.chunks(61) {
            writer.write_all(piece).unwrap();
        }
    });
    let mut got = vec![0; expected.len()];
    stream.read_exact(&mut got).unwrap();
    writing.join().unwrap();
    assert!(got == expected, "bytes lost or reordered");
    drop(stream);
    stop_server(cores);
}
