//! A client of a simulated node that speaks the binary protocol.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use coronet_net::codec::{Hello, HelloReply, Request};
use coronet_net::frame::TOKEN_BYTES;
use coronet_net::{Limits, Op, ParseOutcome, ReplyFrame, ReplyHeader, RequestHeader, Status};
use coronet_ring::{CoreId, NodeId};
use coronet_server::node::{ConnId, ConnKind};
use tokio::sync::mpsc;

use super::node_transport::{ClientEnd, NodeTransport};

#[derive(Debug, Clone)]
pub struct Reply {
    pub header: ReplyHeader,
    pub body: Vec<u8>,
}

/// The frames of one response. The channel closes after the last frame or when the connection
/// breaks.
pub type Replies = mpsc::UnboundedReceiver<Reply>;

/// Receives each frame of a response, or `None` if the connection breaks before the last one.
type ReplyHandler = Box<dyn FnMut(Option<Reply>)>;

pub struct Client {
    network: Rc<NodeTransport>,
    this: Weak<Client>,
    conn: Cell<Option<ConnId>>,
    input: RefCell<Vec<u8>>,
    pending: RefCell<BTreeMap<u64, ReplyHandler>>,
    next_request_id: Cell<u64>,
    max_reply: Cell<u32>,
}

impl Client {
    /// Connects without sending HELLO; see [`Client::send_hello`].
    pub fn connect(network: &Rc<NodeTransport>) -> Rc<Self> {
        let client = Rc::new_cyclic(|this| Client {
            network: Rc::clone(network),
            this: Weak::clone(this),
            conn: Cell::new(None),
            input: RefCell::default(),
            pending: RefCell::default(),
            next_request_id: Cell::new(1),
            max_reply: Cell::new(Limits::default().max_reply),
        });
        client.conn.set(network.connect(client.this.clone(), ConnKind::Client));
        client
    }

    /// Id of the node on the other side; zero until its data directory is open.
    pub fn node_id(&self) -> NodeId {
        self.network.node_id().unwrap_or(NodeId(0))
    }

    /// Index of the node's host; `None` for a standalone node.
    pub fn host(&self) -> Option<usize> {
        self.network.host()
    }

    pub fn is_open(&self) -> bool {
        self.conn.get().is_some()
    }

    /// Sends HELLO for a core of choice. `None`: the connection broke.
    ///
    /// # Panics
    /// If the node responds with anything but a well-formed HELLO reply.
    pub async fn send_hello(&self, core: CoreId) -> Option<HelloReply> {
        let hello = Request::Hello(Hello::new(core, "simulated"));
        let reply = self.call(&hello, &RequestHeader::new(Op::Hello, 0), None).await?;
        assert_eq!(reply.header.status, Status::Ok, "HELLO refused");
        let hello = match HelloReply::decode(&reply.body) {
            Ok(hello) => hello,
            Err(error) => panic!("cannot decode the reply to HELLO: {error}"),
        };
        if core != CoreId::ANY {
            assert_eq!(hello.core, core, "connected to the wrong core");
        }
        self.max_reply.set(hello.limits.max_reply);
        Some(hello)
    }

    /// Sends a request under a new request id.
    pub fn send(
        &self,
        request: &Request<'_>,
        header: &RequestHeader,
        token: Option<&[u8; TOKEN_BYTES]>,
    ) -> Replies {
        self.send_encoded(header, |header, out| request.encode(header, token, out))
    }

    /// Like [`Client::send`], for a frame that `encode` appends.
    pub fn send_encoded(
        &self,
        header: &RequestHeader,
        encode: impl FnOnce(&RequestHeader, &mut Vec<u8>) -> usize,
    ) -> Replies {
        let (sender, replies) = mpsc::unbounded_channel();
        self.send_frame(header, encode, move |reply| {
            if let Some(reply) = reply {
                // A receiver that timed out has dropped its channel.
                let _ = sender.send(reply);
            }
        });
        replies
    }

    /// Like [`Client::send`], without a task that waits. Does nothing on a closed connection.
    pub fn send_with_handler(
        &self,
        request: &Request<'_>,
        header: &RequestHeader,
        token: Option<&[u8; TOKEN_BYTES]>,
        handler: impl FnMut(Option<Reply>) + 'static,
    ) {
        self.send_frame(header, |header, out| request.encode(header, token, out), handler);
    }

    fn send_frame(
        &self,
        header: &RequestHeader,
        encode: impl FnOnce(&RequestHeader, &mut Vec<u8>) -> usize,
        handler: impl FnMut(Option<Reply>) + 'static,
    ) {
        if let Some(conn) = self.conn.get() {
            let mut bytes = Vec::new();
            encode(&self.expect_reply(header, handler), &mut bytes);
            self.network.send_to_node(conn, bytes);
        }
    }

    /// Returns the header with a new request id.
    fn expect_reply(
        &self,
        header: &RequestHeader,
        handler: impl FnMut(Option<Reply>) + 'static,
    ) -> RequestHeader {
        let request_id = self.next_request_id.replace(self.next_request_id.get() + 1);
        self.pending.borrow_mut().insert(request_id, Box::new(handler));
        RequestHeader { request_id, ..*header }
    }

    /// Sends the requests in one write, so that they mostly arrive together.
    pub fn send_pipeline(&self, requests: &[Request<'_>], header: &RequestHeader) -> Vec<Replies> {
        let Some(conn) = self.conn.get() else { return Vec::new() };
        let mut bytes = Vec::new();
        let replies = requests.iter().map(|request| {
            let (sender, replies) = mpsc::unbounded_channel();
            let pass_on = move |reply: Option<Reply>| drop(reply.map(|it| sender.send(it)));
            request.encode(&self.expect_reply(header, pass_on), None, &mut bytes);
            replies
        });
        let replies = replies.collect();
        self.network.send_to_node(conn, bytes);
        replies
    }

    /// Sends a request and waits for the first frame of its response. `None`: the connection broke.
    pub async fn call(
        &self,
        request: &Request<'_>,
        header: &RequestHeader,
        token: Option<&[u8; TOKEN_BYTES]>,
    ) -> Option<Reply> {
        self.send(request, header, token).recv().await
    }

    /// Sends bytes that need not be a valid frame.
    pub fn send_garbage(&self, bytes: Vec<u8>) {
        if let Some(conn) = self.conn.get() {
            self.network.send_to_node(conn, bytes);
        }
    }

    pub fn disconnect(&self) {
        if let Some(conn) = self.conn.take() {
            self.network.hang_up(conn);
        }
        self.on_disconnect();
    }

    fn dispatch_reply(&self, reply: Reply) {
        let id = reply.header.request_id;
        let has_more = reply.header.has_more();
        let Some(mut handler) = self.pending.borrow_mut().remove(&id) else {
            // An error about the connection itself carries no request id.
            return assert!(
                matches!(reply.header.status, Status::Error(_)),
                "reply to request {id}, which was never sent or is already complete"
            );
        };
        handler(Some(reply));
        if has_more {
            self.pending.borrow_mut().insert(id, handler);
        }
    }
}

impl ClientEnd for Client {
    /// Fails all pending requests: the connection is gone.
    fn on_disconnect(&self) {
        self.conn.set(None);
        let pending = std::mem::take(&mut *self.pending.borrow_mut());
        pending.into_values().for_each(|mut handler| handler(None));
    }

    fn on_bytes(&self, bytes: &[u8]) {
        if self.conn.get().is_none() && self.pending.borrow().is_empty() {
            return;
        }
        let mut input = self.input.borrow_mut();
        input.extend_from_slice(bytes);
        let mut used = 0;
        loop {
            let (reply, consumed) = match ReplyFrame::parse(&input[used..], self.max_reply.get()) {
                Ok(ParseOutcome::Incomplete { .. }) => break,
                Ok(ParseOutcome::Frame { frame, consumed }) => {
                    (Reply { header: frame.header, body: frame.body.to_vec() }, consumed)
                }
                Err(error) => panic!("the node sent a bad frame: {error}"),
            };
            used += consumed;
            self.dispatch_reply(reply);
        }
        input.drain(..used);
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(conn) = self.conn.take() {
            self.network.hang_up(conn);
        }
    }
}
