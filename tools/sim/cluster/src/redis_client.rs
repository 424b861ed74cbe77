//! A Redis client for GET and for writes. It runs in no task, so that `perf/counts` counts only the node.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use coronet_front_end::FrontEndProtocol;
use coronet_server::node::{ConnId, ConnKind};

use crate::NodeTransport;
use crate::node_transport::ClientEnd;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisReply {
    Value,
    Absent,
    Stored,
    /// Also the end of the connection.
    Error,
}

type Handler = Box<dyn Fn(&RedisClient, RedisReply)>;

pub struct RedisClient {
    network: Rc<NodeTransport>,
    conn: Cell<Option<ConnId>>,
    input: RefCell<Vec<u8>>,
    pending: Cell<usize>,
    on_reply: Handler,
}

impl RedisClient {
    /// `None` if the node accepts no client.
    pub fn connect(
        network: &Rc<NodeTransport>,
        on_reply: impl Fn(&RedisClient, RedisReply) + 'static,
    ) -> Option<Rc<Self>> {
        let client = Rc::new(RedisClient {
            network: Rc::clone(network),
            conn: Cell::new(None),
            input: RefCell::default(),
            pending: Cell::new(0),
            on_reply: Box::new(on_reply),
        });
        let end: Weak<RedisClient> = Rc::downgrade(&client);
        client.conn.set(Some(network.connect(end, ConnKind::FrontEnd(FrontEndProtocol::Resp))?));
        Some(client)
    }

    /// The commands that have no reply yet.
    pub fn count_pending(&self) -> usize {
        self.pending.get()
    }

    /// Each command is a list of words.
    pub fn send_pipeline(&self, commands: &[Vec<Vec<u8>>]) {
        let Some(conn) = self.conn.get() else { return };
        let mut bytes = Vec::new();
        for words in commands {
            bytes.extend(format!("*{}\r\n", words.len()).bytes());
            for word in words {
                bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
            }
        }
        self.pending.update(|count| count + commands.len());
        self.network.send_to_node(conn, bytes);
    }
}

/// Returns the first reply and its length; `None` if it is incomplete.
fn parse_reply(input: &[u8]) -> Option<(RedisReply, usize)> {
    let end = input.iter().position(|byte| *byte == b'\n')? + 1;
    let (reply, len) = match input[..end].trim_ascii_end() {
        [b'+' | b':', ..] => (RedisReply::Stored, end),
        b"$-1" => (RedisReply::Absent, end),
        [b'$', digits @ ..] => {
            (RedisReply::Value, end + str::from_utf8(digits).ok()?.parse::<usize>().ok()? + 2)
        }
        _ => (RedisReply::Error, end),
    };
    (len <= input.len()).then_some((reply, len))
}

impl ClientEnd for RedisClient {
    fn on_bytes(&self, bytes: &[u8]) {
        let (mut input, mut used) = (self.input.borrow_mut(), 0);
        input.extend_from_slice(bytes);
        while let Some((reply, len)) = parse_reply(&input[used..]) {
            used += len;
            self.pending.update(|count| count.saturating_sub(1));
            (self.on_reply)(self, reply);
        }
        input.drain(..used);
    }

    fn on_disconnect(&self) {
        self.conn.set(None);
        (self.on_reply)(self, RedisReply::Error);
    }
}
