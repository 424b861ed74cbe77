//! A *proxy* stands for one or more requests: this core gets its reply, and passes that on.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use coronet_net::codec::PutReply;
use coronet_net::{FrameWriter, ReplyFrame, ReplyHeader, Status};
use coronet_ring::Hlc;

use super::Connections;
use crate::node::map::{Map, new_map};
use crate::node::overload::load_shedding::QueuePosition;
use crate::node::{ConnId, NodeEnv, PendingReply, ReplyAddress};

/// No shell counts so far. The request id tells the proxies apart.
pub(in crate::node::shard) const PROXY_CONN: ConnId = ConnId(u64::MAX);

#[derive(Default)]
struct Proxy {
    /// Empty until the reply has come.
    frame: Vec<u8>,
    task: Option<Waker>,
}

pub(super) struct Proxies {
    /// The last id, and the open proxies.
    state: RefCell<(u64, Map<u64, Proxy>)>,
}

impl Proxies {
    pub(super) fn new() -> Self {
        Proxies { state: RefCell::new((0, new_map())) }
    }

    /// Drops a reply that is not for a proxy.
    #[cold]
    pub(super) fn receive_reply(&self, to: &ReplyAddress, write: impl FnOnce(&mut Vec<u8>)) {
        let (_, open) = &mut *self.state.borrow_mut();
        if let Some(proxy) = open.get_mut(&to.request_id).filter(|_| to.conn == PROXY_CONN) {
            write(&mut proxy.frame);
            proxy.task.take().into_iter().for_each(Waker::wake);
        }
    }
}

/// The reply that a proxy has got.
pub(in crate::node::shard) struct ProxyReply {
    header: ReplyHeader,
    frame: Vec<u8>,
    body_start: usize,
}

impl ProxyReply {
    /// The timestamp of a plain write that has succeeded.
    pub fn find_timestamp(&self) -> Option<Hlc> {
        let body = (self.header.status == Status::Ok).then(|| &self.frame[self.body_start..])?;
        Some(PutReply::decode(body).ok()?.hlc)
    }
}

impl<E: NodeEnv> Connections<E> {
    /// A proxy with the deadline and the tag of a request. The caller [waits](Self::wait_for_proxy).
    pub fn open_proxy(&self, model: &PendingReply) -> PendingReply {
        let (last_id, open) = &mut *self.proxies.state.borrow_mut();
        *last_id += 1;
        open.insert(*last_id, Proxy::default());
        let (core, request_id) = (self.context.me(), *last_id);
        let to = ReplyAddress { core, conn: PROXY_CONN, request_id, cost: 0, ..model.to };
        let mut proxy = PendingReply { to, is_forwarded: false, ..*model };
        proxy.set_queue_position(QueuePosition::NONE);
        proxy
    }

    /// Like [`Self::send_reply`], but also while a connection is borrowed.
    pub fn complete_proxy(&self, proxy: &PendingReply, write: impl FnOnce(&mut Vec<u8>)) {
        self.proxies.receive_reply(&proxy.to, write);
    }

    /// For a proxy whose request was not started.
    pub fn close_proxy(&self, proxy: &PendingReply) {
        self.proxies.state.borrow_mut().1.remove(&proxy.to.request_id);
    }

    pub async fn wait_for_proxy(&self, proxy: &PendingReply) -> ProxyReply {
        poll_fn(|task| {
            let (_, open) = &mut *self.proxies.state.borrow_mut();
            let state = open.entry(proxy.to.request_id).or_default();
            let Some((ReplyFrame { header, body }, rest)) = ReplyFrame::split_own(&state.frame)
            else {
                state.task = Some(task.waker().clone());
                return Poll::Pending;
            };
            let end = state.frame.len() - rest.len();
            let body_start = end - body.len();
            let mut frame = std::mem::take(&mut state.frame);
            frame.truncate(end);
            open.remove(&proxy.to.request_id);
            Poll::Ready(ProxyReply { header, frame, body_start })
        })
        .await
    }

    /// Sends the reply of a proxy to one of its requests. `own`: the timestamp and the context or
    /// result that this request gets if the reply is a success.
    pub fn relay_reply(&self, got: &ProxyReply, reply: &PendingReply, own: Option<(Hlc, &[u8])>) {
        let ReplyHeader { status, flags, acks, racks, .. } = got.header;
        let header = reply.build_timed_header(status, self.context.env().now());
        let header = ReplyHeader { flags: header.flags | flags, acks, racks, ..header };
        self.send_reply(reply, |out| {
            let mut frame = FrameWriter::reply(out, &header);
            match own.filter(|_| status == Status::Ok) {
                Some((hlc, bytes)) => PutReply::write(frame.body(), hlc, |it| it.extend(bytes)),
                None => frame.body().extend_from_slice(&got.frame[got.body_start..]),
            }
            frame.finish();
        });
    }
}
