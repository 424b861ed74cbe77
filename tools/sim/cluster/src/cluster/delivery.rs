//! Sends one write until its outcome is known. The client may stop waiting and repeat the write
//! through another node after others have written the key.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos};
use coronet_net::codec::{PutReply, Request};
use coronet_net::frame::TOKEN_BYTES;
use coronet_net::{Durability, ErrorCode, RequestFlags, RequestHeader, Status};

use super::availability::{Ending, MAX_LATENCY, MajorityRequest};
use super::clients::Clients;
use super::history::{Acknowledgment, Outcome, WriteId};
use super::reply_checks::resolve_quorum;
use super::requests::{RESPONSE_TIMEOUT, is_sloppy, with_timeout};
use crate::{Client, Reply};

const MAX_ATTEMPTS: usize = 4;
/// Time until a coordinator tries a second issuing replica.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// Bound on the wait of a client that is about to miss a reply.
const LOST_REPLY_TIMEOUT: Duration = Duration::from_millis(20);

pub(super) struct Delivery<'a> {
    pub clients: &'a Clients,
    pub request: Request<'a>,
    pub header: RequestHeader,
    /// Without a token the write is sent only once, because a retry might be applied as a second
    /// write.
    pub token: Option<WriteId>,
}

impl Delivery<'_> {
    /// Returns the outcome and the causal context of the reply.
    pub(super) async fn run(
        mut self,
        client: &mut Option<Rc<Client>>,
    ) -> (Outcome, Option<Vec<u8>>) {
        let clients = self.clients;
        let mut maybe_applied = false;
        self.header.first_attempt = self.token.map(|_| clients.env.wall_micros());
        for attempt in 0..MAX_ATTEMPTS {
            if let Some(open) = client {
                let since = clients.env.now();
                let reply = self.send_attempt(open).await;
                match reply.as_ref().map(|reply| (reply, reply.header.status)) {
                    Some((reply, Status::Ok)) => {
                        let (ack, context) = self.decode_acknowledgment(reply, open);
                        let took = ack.at.since(since);
                        let is_applied_once = attempt == 0 && took < APPLY_TIMEOUT;
                        let ack = Acknowledgment { is_applied_once, ..ack };
                        return (Outcome::Acknowledged(ack), Some(context));
                    }
                    Some((_, Status::Error(code))) => maybe_applied |= code.possibly_applied(),
                    Some((_, Status::NotFound)) | None => maybe_applied = true,
                }
                if reply.is_none() {
                    *client = None; // abandon the connection with its late response
                }
            }
            if self.token.is_none() || clients.draw_below(4) == 0 {
                break;
            }
            clients.sleep(clients.mix.retry_pause).await;
            self.header.flags = RequestFlags::RETRY;
            *client = clients.connect_to_any_node().await;
        }
        (if maybe_applied { Outcome::Unknown } else { Outcome::NotApplied }, None)
    }

    async fn send_attempt(&self, client: &Client) -> Option<Reply> {
        let clients = self.clients;
        let mut token = [0; TOKEN_BYTES];
        token[..8].copy_from_slice(&self.token.unwrap_or(0).to_le_bytes());
        let loses_reply =
            self.token.is_some() && clients.mix.draw_lost_reply(&mut clients.rng.borrow_mut());
        let max_timeout = if loses_reply { LOST_REPLY_TIMEOUT } else { RESPONSE_TIMEOUT };
        let timeout = Duration::from_micros(1 + clients.draw_below(max_timeout.as_micros() as u64));
        let since = clients.env.now();
        let sent = client.call(&self.request, &self.header, self.token.map(|_| &token));
        let reply = with_timeout(&clients.env, timeout, sent).await.flatten();
        self.check_availability(client, since, reply.as_ref());
        reply
    }

    /// A write without a token waits for the replica that may have applied it.
    fn check_availability(&self, client: &Client, since: Nanos, reply: Option<&Reply>) {
        let deadline = Duration::from_micros(u64::from(self.header.deadline_us));
        let has_long_deadline = deadline.is_zero() || deadline > MAX_LATENCY;
        let mut history = self.clients.history.borrow_mut();
        let replicas = history.replicas;
        let needs_majority = resolve_quorum(self.header.w, replicas) <= replicas / 2 + 1;
        if self.token.is_none() || !has_long_deadline || !needs_majority {
            return;
        }
        let ending = match reply.map(|reply| reply.header.status) {
            Some(Status::Error(code)) => Ending::Refused(code),
            Some(Status::Ok | Status::NotFound) => Ending::Success,
            None => Ending::NoResponse,
        };
        // A replica that takes over from a silent one cannot refuse what that may have applied.
        let culprits = history.disturbances.find_culprits(since, self.clients.env.now());
        if ending == Ending::Refused(ErrorCode::InDoubt)
            && culprits.is_none_or(|hosts| !hosts.is_empty())
            && self.token.is_some_and(|id| history.can_exceed_limit(id))
        {
            return;
        }
        let request = MajorityRequest { what: "write", coordinator: client.host(), since };
        history.check_availability(&request, ending, self.clients.env.now());
    }

    fn is_durable(&self) -> bool {
        let consistency = self.header.consistency;
        consistency.durability == Some(Durability::Durable)
    }

    fn decode_acknowledgment(&self, reply: &Reply, by: &Client) -> (Acknowledgment, Vec<u8>) {
        let written = match PutReply::decode(&reply.body) {
            Ok(written) => written,
            Err(error) => panic!("cannot decode the reply to a write: {error}"),
        };
        let ack = Acknowledgment {
            at: self.clients.env.now(),
            acks: reply.header.acks,
            is_sloppy: is_sloppy(reply),
            is_durable: self.is_durable(),
            is_applied_once: false,
            by: by.node_id(),
        };
        (ack, written.context.to_vec())
    }
}
