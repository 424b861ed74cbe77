//! The Coronet protocol: writes have an idempotency token; replies arrive in any order. Uses
//! the codec without the client library, whose overhead would limit the generator.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{Read, Write};
use std::time::Duration;

use coronet_net::TLS_ALERT;
use coronet_net::codec::{
    ConditionalReply, CredentialsBuf, Cursor, DeleteBody, GetReply, Hello, HelloReply, ListBody,
    ListPage, PutBody, Request, StatsReply, TopologyReply,
};
use coronet_net::frame::TOKEN_BYTES;
use coronet_net::{
    Consistency, Op, ParseOutcome, Quorum, QuorumMode, ReplyFrame, ReplyHeader, RequestFlags,
    RequestHeader, Status,
};
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::data_types::Mutation;
use coronet_ring::{CoreId, Expiry, KeyspaceId, NodeId, PartitionId, PartitionMap, PlacementTable};
use serde::{Deserialize, Serialize};

use super::driver::{
    BenchError, Driver, KEY_ABSENT, Outcome, Output, ParsedReply, Quorums, WireRequest, dial,
};
use super::server_side::Counters;
use super::stream::Stream;
use crate::common::args::DurabilityArg;
use crate::common::login::Login;

const CLIENT_NAME: &str = "coronet bench";
/// Limit for the reply to HELLO, which announces the server's own limit.
const MAX_HELLO_REPLY_BYTES: u32 = 1 << 20;

#[derive(Clone)]
struct Target {
    addr: String,
    cores: u16,
    /// Index of the node's first core among the cores of all nodes.
    first_core: usize,
}

#[derive(Clone)]
struct Routes {
    /// Core that serves each subpartition.
    cores: Vec<usize>,
    splits: u8,
}

/// Drives one server, or all live nodes of its cluster.
///
/// The cores of all nodes are numbered consecutively. A key is sent to the core that owns it on the
/// first live node of its preference list.
#[derive(Clone)]
pub struct CoronetDriver {
    targets: Vec<Target>,
    routes: Routes,
    partition_map: PartitionMap,
    get_header: RequestHeader,
    put_header: RequestHeader,
    /// Idempotency token of the last write: 8 random bytes, then `writes`.
    token: [u8; TOKEN_BYTES],
    writes: u64,
    is_conditional: bool,
    max_reply: u32,
    /// Buffer that all scans reuse.
    cursor: Vec<u8>,
}

/// Settings that all requests of a run share.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestSettings {
    pub durability: DurabilityArg,
    pub is_strict: bool,
    /// 0 leaves the deadline to the server.
    pub deadline_us: u32,
    pub keyspace: String,
}

impl CoronetDriver {
    /// Reads the topology from the first reachable server of `addr`, a comma-separated list.
    pub fn new(
        addr: &str,
        settings: RequestSettings,
        depth: usize,
        timeout: Duration,
    ) -> Result<Self, BenchError> {
        let mut connected =
            Err(BenchError::Refused("no address is given: use --addr HOST:PORT".to_owned()));
        for addr in addr.split(',') {
            connected =
                connect(addr, CoreId::ANY, timeout).map(|(stream, hello)| (addr, stream, hello));
            if connected.is_ok() {
                break;
            }
        }
        let (addr, mut stream, hello) = connected?;
        if depth > hello.in_flight as usize {
            return Err(BenchError::Refused(format!(
                "the server allows {} requests in flight per connection, --depth is {depth}: use \
                 a lower --depth",
                hello.in_flight
            )));
        }
        let protocol = |e: &dyn std::fmt::Display| BenchError::Protocol(e.to_string());
        let cores = u16::try_from(hello.ports.len()).unwrap_or(u16::MAX).max(1);
        let partition_map = PartitionMap::new(hello.partitions, cores).map_err(|e| protocol(&e))?;
        let topology = fetch_topology(&mut stream, hello.limits.max_reply)?;
        let (targets, routes) = match topology {
            Some(topology) => assign_partitions(&topology)?,
            None => {
                let core = |p: u32| usize::from(partition_map.core_of(PartitionId(p as u16)).0);
                let server = Target { addr: addr.to_owned(), cores, first_core: 0 };
                (
                    vec![server],
                    Routes { cores: (0..hello.partitions).map(core).collect(), splits: 0 },
                )
            }
        };
        let partitions = routes.cores.len() >> routes.splits;
        if partitions != partition_map.partitions() as usize {
            return Err(BenchError::Protocol(format!(
                "HELLO reports {} partitions, TOPOLOGY {partitions}",
                hello.partitions
            )));
        }
        let mode = settings.is_strict.then_some(QuorumMode::Strict);
        let mut get_header = RequestHeader::new(Op::Get, 0);
        get_header.keyspace = KeyspaceId::of(&settings.keyspace);
        get_header.deadline_us = settings.deadline_us;
        get_header.consistency = Consistency { mode, ..Consistency::default() };
        let mut put_header = RequestHeader::new(Op::Put, 0);
        put_header.keyspace = get_header.keyspace;
        put_header.deadline_us = settings.deadline_us;
        let durability = Some(settings.durability.into());
        put_header.consistency = Consistency { durability, mode, ..Consistency::default() };
        let mut token = [0; TOKEN_BYTES];
        token[..8].copy_from_slice(&RandomState::new().hash_one(0).to_le_bytes());
        Ok(CoronetDriver {
            targets,
            routes,
            partition_map,
            get_header,
            put_header,
            token,
            writes: 0,
            is_conditional: false,
            max_reply: hello.limits.max_reply,
            cursor: Vec::new(),
        })
    }

    #[inline]
    fn draw_token(&mut self) -> &[u8; TOKEN_BYTES] {
        self.writes += 1;
        self.token[8..].copy_from_slice(&self.writes.to_le_bytes());
        &self.token
    }

    fn encode_if_present(&mut self, out: &mut Vec<u8>, id: u64, key: &[u8], action: Action<'_>) {
        let value = &ConditionalWrite::new(Condition::Present, action).encode();
        let flags = self.put_header.flags | RequestFlags::LINEARIZABLE;
        let header = RequestHeader { flags, request_id: id, ..self.put_header };
        Request::Put(PutBody { key, context: &[], value }).encode(
            &header,
            Some(self.draw_token()),
            out,
        );
    }

    fn encode_scan(&mut self, out: &mut Vec<u8>, key: &[u8], prefix: &[u8], page_limit: u32) {
        let start = Cursor { partition: self.partition_map.partition_of(key), last_key: key };
        let partitions = self.partition_map.partitions();
        self.cursor.clear();
        start.encode(self.get_header.keyspace, prefix, partitions, &mut self.cursor);
        let list = ListBody { page_limit, credit: 1, prefix, cursor: &self.cursor };
        Request::List(list).encode(&self.get_header, None, out);
    }
}

/// Returns `None` for a standalone node.
fn fetch_topology(
    stream: &mut Stream,
    max_reply: u32,
) -> Result<Option<TopologyReply>, BenchError> {
    send_request(stream, &Request::Topology, max_reply, |header, body| {
        check_status(header)?;
        let topology = TopologyReply::decode(body);
        let topology = topology.map_err(|e| BenchError::Protocol(e.to_string()))?;
        Ok((!topology.is_standalone).then_some(topology))
    })
}

/// Returns the live nodes and the core that serves each subpartition.
fn assign_partitions(topology: &TopologyReply) -> Result<(Vec<Target>, Routes), BenchError> {
    let table = PlacementTable::decode(&topology.table).map_err(|_| {
        BenchError::Refused(
            "the cluster is not bootstrapped yet: `coronet status` says what to do".to_owned(),
        )
    })?;
    let mut targets: BTreeMap<NodeId, Target> = BTreeMap::new();
    let mut first_core = 0;
    for node in topology.nodes.iter().filter(|node| node.alive) {
        let addr = node.address.clone();
        let cores = node.cores.max(1);
        targets.insert(node.id, Target { addr, cores, first_core });
        first_core += usize::from(cores);
    }
    let core_of = |subpartition| {
        let list = table.preference_list(subpartition, topology.replicas);
        let target = list.iter().find_map(|id| targets.get(id)).or(targets.values().next());
        let target = target.ok_or_else(|| {
            BenchError::Refused("no node is alive: see `coronet status`".to_owned())
        })?;
        let map = PartitionMap::new(table.partitions(), target.cores)
            .map_err(|e| BenchError::Protocol(e.to_string()))?;
        Ok(target.first_core + usize::from(map.core_of(subpartition.partition).0))
    };
    let cores = table.subpartitions().map(core_of).collect::<Result<Vec<_>, BenchError>>()?;
    let mut targets: Vec<_> = targets.into_values().collect();
    targets.sort_by_key(|target| target.first_core);
    Ok((targets, Routes { cores, splits: table.splits() }))
}

/// Connects and sends HELLO, which requests to be served by `core`. Only the load names a core.
fn connect(
    addr: &str,
    core: CoreId,
    timeout: Duration,
) -> Result<(Stream, HelloReply), BenchError> {
    let mut stream = dial(addr, timeout)?;
    let credentials = Login::current().credentials.as_ref().map(CredentialsBuf::as_credentials);
    let features =
        Hello::CURRENT_REPLIES | if core == CoreId::ANY { 0 } else { Hello::ASCENDING_IDS };
    let hello = Request::Hello(Hello { credentials, features, ..Hello::new(core, CLIENT_NAME) });
    let reply = send_request(&mut stream, &hello, MAX_HELLO_REPLY_BYTES, |header, body| {
        check_status(header)?;
        HelloReply::decode(body).map_err(|e| BenchError::Protocol(e.to_string()))
    })?;
    Ok((stream, reply))
}

pub fn fetch_counters(addr: &str, timeout: Duration) -> Result<Counters, BenchError> {
    let (mut stream, hello) = connect(addr, CoreId::ANY, timeout)?;
    send_request(&mut stream, &Request::Stats, hello.limits.max_reply, |header, body| {
        check_status(header)?;
        let stats = StatsReply::decode(body).map_err(|e| BenchError::Protocol(e.to_string()))?;
        Ok(Counters::new(stats.counters))
    })
}

/// Sends one request on a blocking socket and waits for its reply.
fn send_request<R>(
    stream: &mut Stream,
    request: &Request<'_>,
    max_reply: u32,
    read: impl FnOnce(&ReplyHeader, &[u8]) -> Result<R, BenchError>,
) -> Result<R, BenchError> {
    let mut frame = Vec::new();
    request.encode(&RequestHeader::new(request.op(), 1), None, &mut frame);
    stream.write_all(&frame).map_err(|e| BenchError::io("sending a request", e))?;
    let mut input = Vec::new();
    loop {
        let need = match parse_frame(&input, max_reply)? {
            ParseOutcome::Frame { frame, .. } => return read(&frame.header, frame.body),
            ParseOutcome::Incomplete { need } => need,
        };
        let start = input.len();
        // `need` is at most `max_reply`: the parser rejects longer frames.
        input.resize(need.max(start + 1), 0);
        let read = stream
            .read(&mut input[start..])
            .map_err(|e| BenchError::io("waiting for a reply", e))?;
        if input.starts_with(&TLS_ALERT) {
            return Err(BenchError::Refused("the server requires TLS: add --ca FILE".to_owned()));
        }
        if read == 0 {
            let cause = std::io::Error::from(std::io::ErrorKind::UnexpectedEof);
            return Err(BenchError::io("the server closed the connection", cause));
        }
        input.truncate(start + read);
    }
}

fn parse_frame(input: &[u8], max_reply: u32) -> Result<ParseOutcome<ReplyFrame<'_>>, BenchError> {
    ReplyFrame::parse(input, max_reply).map_err(|e| BenchError::Protocol(e.to_string()))
}

fn check_status(header: &ReplyHeader) -> Result<(), BenchError> {
    match header.status {
        Status::Error(code) => Err(BenchError::Refused(format!(
            "the server refused the request: {code}; check the login and the node's log"
        ))),
        Status::Ok | Status::NotFound => Ok(()),
    }
}

impl Driver for CoronetDriver {
    type State = ();

    const HAS_ASCENDING_IDS: bool = true;

    fn nodes(&self) -> Vec<String> {
        self.targets.iter().map(|target| target.addr.clone()).collect()
    }

    fn preferred_node(&self, number: usize) -> usize {
        let core = number % self.cores();
        self.targets.iter().rposition(|target| target.first_core <= core).unwrap_or(0)
    }

    fn connect(&self, number: usize, node: usize, timeout: Duration) -> Result<Stream, BenchError> {
        let core = number % self.cores() - self.targets[self.preferred_node(number)].first_core;
        // On another node with as many cores, the same core owns these keys.
        let target = &self.targets[node];
        Ok(connect(&target.addr, CoreId(core as u16 % target.cores), timeout)?.0)
    }

    fn cores(&self) -> usize {
        self.targets.last().map_or(1, |last| last.first_core + usize::from(last.cores))
    }

    fn owner(&self, key: &[u8]) -> usize {
        self.routes.cores[self.partition_map.locate_key(key).index(self.routes.splits)]
    }

    fn set_quorums(&mut self, quorums: Quorums) {
        self.get_header.r = Quorum(quorums.r);
        self.put_header.w = Quorum(quorums.w);
    }

    fn set_conditional(&mut self, is_conditional: bool) {
        self.is_conditional = is_conditional;
    }

    fn set_lifetime(&mut self, millis: u64) {
        self.put_header.flags.set(RequestFlags::LIFETIME, true);
        self.put_header.expiry = Some(Expiry(millis));
    }

    #[inline]
    fn encode(&mut self, out: &mut Output, id: u64, key: &[u8], request: WireRequest<'_>) {
        let out = &mut out.bytes;
        self.get_header.request_id = id;
        let mut header = RequestHeader { request_id: id, ..self.put_header };
        let mutation;
        let write = match request {
            WireRequest::Get | WireRequest::GetMap => {
                Request::Get { key }.encode(&self.get_header, None, out);
                return;
            }
            WireRequest::Scan { prefix, limit } => {
                return self.encode_scan(out, key, prefix, limit);
            }
            WireRequest::Put { value, .. } if self.is_conditional => {
                return self.encode_if_present(out, id, key, Action::Put(value));
            }
            WireRequest::Put { value, context } => Request::Put(PutBody { key, context, value }),
            WireRequest::PutIfPresent { value } => {
                return self.encode_if_present(out, id, key, Action::Put(value));
            }
            WireRequest::Extend => return self.encode_if_present(out, id, key, Action::Touch),
            WireRequest::Increment => {
                mutation = Mutation::increment(1).encode();
                Request::Mutate(PutBody { key, context: &[], value: &mutation })
            }
            WireRequest::SetFields { first, count, value } => {
                let fields = (first..first + count).map(|field| (field.to_string(), value));
                mutation = Mutation::assign_fields(fields).encode();
                Request::Mutate(PutBody { key, context: &[], value: &mutation })
            }
            WireRequest::Delete => {
                header.flags.set(RequestFlags::LIFETIME, false);
                header.expiry = None;
                Request::Delete(DeleteBody { key, context: &[] })
            }
        };
        write.encode(&header, Some(self.draw_token()), out);
    }

    fn parse<'a>(&mut self, _: &'a mut (), input: &'a [u8]) -> Result<ParsedReply<'a>, BenchError> {
        let (frame, consumed) = match parse_frame(input, self.max_reply)? {
            ParseOutcome::Incomplete { need } => return Ok(ParsedReply::Incomplete(need)),
            ParseOutcome::Frame { frame, consumed } => (frame, consumed),
        };
        let outcome = match frame.header.status {
            Status::Error(code) => Outcome::Failed(code.text().into()),
            Status::NotFound => Outcome::Missing,
            Status::Ok if frame.header.op == Op::List.to_u8() => {
                let page = ListPage::decode(frame.body)
                    .map_err(|e| BenchError::Protocol(e.to_string()))?;
                if page.is_empty() { Outcome::Missing } else { Outcome::Listed }
            }
            Status::Ok if self.is_conditional && frame.header.op == Op::Put.to_u8() => {
                let reply = ConditionalReply::decode(frame.body)
                    .map_err(|e| BenchError::Protocol(e.to_string()))?;
                reply.written.map_or(Outcome::Failed(KEY_ABSENT.into()), |_| Outcome::Stored)
            }
            Status::Ok if frame.header.op != Op::Get.to_u8() => Outcome::Stored,
            Status::Ok => {
                let siblings = GetReply::decode(frame.body)
                    .map_err(|e| BenchError::Protocol(e.to_string()))?;
                match siblings.iter().find(|sibling| !sibling.tombstone) {
                    Some(sibling) => Outcome::Value(sibling.value),
                    None => Outcome::Missing,
                }
            }
        };
        Ok(ParsedReply::Reply { consumed, id: Some(frame.header.request_id), outcome })
    }

    fn is_key_absent(reply: &[u8]) -> bool {
        let Ok(ParseOutcome::Frame { frame, .. }) = parse_frame(reply, u32::MAX) else {
            return false;
        };
        ConditionalReply::decode(frame.body).is_ok_and(|reply| reply.written.is_none())
    }

    fn causal_context(reply: &[u8]) -> &[u8] {
        let Ok(ParseOutcome::Frame { frame, .. }) = parse_frame(reply, u32::MAX) else {
            return &[];
        };
        GetReply::decode(frame.body).map_or(&[], |reply| reply.context())
    }
}

impl From<DurabilityArg> for coronet_net::Durability {
    fn from(durability: DurabilityArg) -> Self {
        match durability {
            DurabilityArg::Durable => coronet_net::Durability::Durable,
            DurabilityArg::Buffered => coronet_net::Durability::Buffered,
        }
    }
}

#[cfg(test)]
mod tests;
