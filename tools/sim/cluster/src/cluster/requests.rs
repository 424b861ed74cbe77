//! Requests of simulated clients with a timeout, and their decoded responses.

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use coronet_front_end::FrontEndProtocol;
use coronet_lsm::env::Env;
use coronet_net::codec::{
    AdminRequest, GetReply, ListBody, ListPage, Request, StatsReply, TopologyReply,
};
use coronet_net::{Consistency, Op, Quorum, QuorumMode, ReplyFlags, RequestHeader, Status};

use coronet_ring::{CoreId, KeyspaceId};
use coronet_server::node::ConnKind;
use coronet_sim::SimEnv;
use futures_util::future::{Either, select};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::applications::resp;
use super::availability::Ending;
use crate::{Client, NodeTransport, Reply, socket};

pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
const GET_TIMEOUT_MICROS: u32 = 2_000_000;

/// Awaits a future; `None`: it took longer than `time`.
pub async fn with_timeout<T>(
    env: &SimEnv,
    time: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(future), pin!(env.sleep(time))).await {
        Either::Left((value, _)) => Some(value),
        Either::Right(_) => None,
    }
}

/// Sends commands, one per line, on a connection of its own. Returns the reply to the last one.
pub async fn call_redis(env: &SimEnv, node: Rc<NodeTransport>, command: &str) -> Option<String> {
    let stream = open_socket(env, node, FrontEndProtocol::Resp)?;
    let count = command.lines().count();
    let decode = |input: &str| resp::find_last_reply(input, count).map(str::to_owned);
    exchange_text(stream, &resp::encode_lines(command), decode).await
}

pub fn open_socket(
    env: &SimEnv,
    node: Rc<NodeTransport>,
    protocol: FrontEndProtocol,
) -> Option<DuplexStream> {
    socket::connect(env, node, ConnKind::FrontEnd(protocol), Rc::default())
}

/// Reads until `decode` finds the response complete; `None` if the connection ends before.
pub(super) async fn exchange_text<T>(
    mut stream: DuplexStream,
    request: &str,
    decode: impl Fn(&str) -> Option<T>,
) -> Option<T> {
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut input = Vec::with_capacity(1024);
    loop {
        stream.read_buf(&mut input).await.ok().filter(|len| *len > 0)?;
        if let Some(response) = decode(&String::from_utf8_lossy(&input)) {
            return Some(response);
        }
    }
}

/// Only replicas of the preference list count toward a strict quorum.
pub fn build_strict_consistency() -> Consistency {
    Consistency { mode: Some(QuorumMode::Strict), ..Consistency::default() }
}

/// Connects and sends HELLO.
pub async fn connect(env: &SimEnv, network: &Rc<NodeTransport>) -> Option<Rc<Client>> {
    let client = Client::connect(network);
    with_timeout(env, RESPONSE_TIMEOUT, client.send_hello(CoreId::ANY)).await??;
    Some(client)
}

/// `None`: no response, or an error.
pub async fn fetch_body(env: &SimEnv, client: &Client, request: &Request<'_>) -> Option<Vec<u8>> {
    let header = RequestHeader::new(request.op(), 0);
    let reply = with_timeout(env, RESPONSE_TIMEOUT, client.call(request, &header, None)).await??;
    (reply.header.status == Status::Ok).then_some(reply.body)
}

pub struct GetRequest<'a> {
    pub keyspace: KeyspaceId,
    pub key: &'a [u8],
    pub r: Quorum,
    pub consistency: Consistency,
}

impl<'a> GetRequest<'a> {
    pub fn new_strict(keyspace: KeyspaceId, key: &'a [u8], r: Quorum) -> Self {
        GetRequest { keyspace, key, r, consistency: build_strict_consistency() }
    }

    fn to_header(&self) -> RequestHeader {
        RequestHeader {
            r: self.r,
            consistency: self.consistency,
            deadline_us: GET_TIMEOUT_MICROS,
            keyspace: self.keyspace,
            ..RequestHeader::new(Op::Get, 0)
        }
    }
}

#[derive(Debug, Clone)]
pub struct GetResult {
    pub values: Vec<Vec<u8>>,
    /// Causal context; empty if the key was never written.
    pub context: Vec<u8>,
    /// Nodes that responded.
    pub responses: u8,
    /// Whether `responses` includes fallback replicas.
    pub is_sloppy: bool,
    pub is_hedged: bool,
}

pub async fn get(
    env: &SimEnv,
    client: &Client,
    read: &GetRequest<'_>,
) -> Result<GetResult, Ending> {
    let header = read.to_header();
    let request = Request::Get { key: read.key };
    let reply = with_timeout(env, RESPONSE_TIMEOUT, client.call(&request, &header, None)).await;
    let reply = reply.flatten().ok_or(Ending::NoResponse)?;
    if let Status::Error(code) = reply.header.status {
        return Err(Ending::Refused(code));
    }
    let siblings = match GetReply::decode(&reply.body) {
        Ok(siblings) => siblings,
        Err(error) => panic!("cannot decode the reply to a GET: {error}"),
    };
    Ok(GetResult {
        values: siblings.iter().map(|sibling| sibling.value.to_vec()).collect(),
        context: siblings.context().to_vec(),
        responses: reply.header.acks,
        is_sloppy: is_sloppy(&reply),
        is_hedged: reply.header.flags.contains(ReplyFlags::HEDGED),
    })
}

/// Whether fallback replicas are among the nodes that responded.
pub fn is_sloppy(reply: &Reply) -> bool {
    reply.header.flags.contains(ReplyFlags::SLOPPY)
}

/// Lists all keys of a keyspace with a prefix. `None`: no response, or an error.
pub async fn list_keys(
    env: &SimEnv,
    client: &Client,
    keyspace: KeyspaceId,
    prefix: &[u8],
) -> Option<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    let mut cursor = Vec::new();
    loop {
        let request = ListBody { page_limit: 2, credit: 2, prefix, cursor: &cursor };
        let header = RequestHeader { keyspace, ..RequestHeader::new(Op::List, 0) };
        let mut replies = client.send(&Request::List(request), &header, None);
        let next = loop {
            let reply = with_timeout(env, RESPONSE_TIMEOUT, replies.recv()).await??;
            if let Status::Error(_) = reply.header.status {
                return None;
            }
            let page = match ListPage::decode(&reply.body) {
                Ok(page) => page,
                Err(error) => panic!("cannot decode a page of a listing: {error}"),
            };
            keys.extend(page.entries().map(|entry| entry.key.to_vec()));
            if !reply.header.has_more() {
                break page.cursor().to_vec();
            }
        };
        if next.is_empty() {
            return Some(keys);
        }
        cursor = next;
    }
}

/// Starts a round of anti-entropy on a node; returns its number. `None`: no response, or an error.
pub async fn start_repair(env: &SimEnv, client: &Client) -> Option<u64> {
    let command = AdminRequest::Repair { keyspace: "", is_full: false };
    let body = fetch_body(env, client, &Request::Admin(command)).await?;
    StatsReply::decode(&body).ok()?.get("repair_round")
}

/// Returns the counters of a node. `None`: no response, or an error.
pub async fn fetch_stats(env: &SimEnv, client: &Client) -> Option<StatsReply> {
    StatsReply::decode(&fetch_body(env, client, &Request::Stats).await?).ok()
}

/// Returns a node's view of the cluster. `None`: no response, or an error.
pub async fn fetch_topology(env: &SimEnv, client: &Client) -> Option<TopologyReply> {
    TopologyReply::decode(&fetch_body(env, client, &Request::Topology).await?).ok()
}
