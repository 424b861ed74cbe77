//! What precedes the requests, on blocking sockets: handshake, schema and prepared statements.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use super::frame::{self, Body, HEADER_BYTES, Response};
use crate::bench::driver::{BenchError, dial};
use crate::bench::stream::Stream;

/// With more nodes than replicas, a request would have to be routed by the token of its key.
const MAX_NODES: usize = 3;
const SCHEMA_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Error codes for a table that a node does not know yet, and for one that it is still creating.
const INVALID: i32 = 0x2200;
const SERVER_ERROR: i32 = 0x0000;

/// Ids of the prepared statements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statements {
    pub select: Vec<u8>,
    pub insert: Vec<u8>,
    pub update_if_exists: Vec<u8>,
    pub delete: Vec<u8>,
}

/// A table of which every node has all rows.
#[derive(Clone, Debug)]
pub struct Table {
    pub name: String,
}

pub fn open(addr: &str, timeout: Duration) -> Result<Stream, BenchError> {
    let mut stream = dial(addr, timeout)?;
    start_session(&mut stream)?;
    Ok(stream)
}

pub fn start_session(stream: &mut (impl Read + Write)) -> Result<(), BenchError> {
    match Response::parse(&exchange(stream, frame::encode_startup)?)?.body {
        Body::Ready => Ok(()),
        Body::Authenticate => Err(BenchError::Refused(
            "Cassandra asks for a user, which --cassandra does not support: set its \
             `authenticator` to AllowAllAuthenticator"
                .to_owned(),
        )),
        other => Err(build_refusal("STARTUP", &other)),
    }
}

impl Table {
    /// Keeps a keyspace or table that exists.
    pub fn create(stream: &mut (impl Read + Write)) -> Result<Table, BenchError> {
        let nodes = 1 + run_query(stream, "SELECT peer FROM system.peers_v2")?;
        if nodes > MAX_NODES {
            return Err(BenchError::Refused(format!(
                "the cluster has {nodes} nodes, but --cassandra does not route by token and needs \
                 a replica of every key on every node: use at most {MAX_NODES} nodes"
            )));
        }
        // A cluster that has grown gets a new keyspace, so that no node is without a replica.
        let keyspace = format!("coronet_bench_n{nodes}");
        let replication = format!("{{'class': 'SimpleStrategy', 'replication_factor': {nodes}}}");
        let create = format!("CREATE KEYSPACE IF NOT EXISTS {keyspace} WITH replication = ");
        run_query(stream, &(create + &replication))?;
        let name = format!("{keyspace}.kv");
        // The values are incompressible.
        let definition = "(k blob PRIMARY KEY, v blob) WITH compression = {'enabled': false}";
        run_query(stream, &format!("CREATE TABLE IF NOT EXISTS {name} {definition}"))?;
        Ok(Table { name })
    }

    /// Waits up to `timeout` until the node has learned of the table.
    pub fn prepare(
        &self,
        stream: &mut (impl Read + Write),
        timeout: Duration,
    ) -> Result<Statements, BenchError> {
        let deadline = Instant::now() + timeout;
        let mut prepare = |text: String| loop {
            let reply = exchange(stream, |out| frame::encode_prepare(out, &text))?;
            match Response::parse(&reply)?.body {
                Body::Prepared { id } => return Ok(id.to_vec()),
                Body::Error { code: INVALID | SERVER_ERROR, .. } if Instant::now() < deadline => {
                    std::thread::sleep(SCHEMA_POLL_INTERVAL);
                }
                other => return Err(build_refusal(&text, &other)),
            }
        };
        let name = &self.name;
        Ok(Statements {
            select: prepare(format!("SELECT v FROM {name} WHERE k = ?"))?,
            insert: prepare(format!("INSERT INTO {name} (k, v) VALUES (?, ?)"))?,
            update_if_exists: prepare(format!("UPDATE {name} SET v = ? WHERE k = ? IF EXISTS"))?,
            delete: prepare(format!("DELETE FROM {name} WHERE k = ?"))?,
        })
    }
}

/// Returns the number of rows.
fn run_query(stream: &mut (impl Read + Write), text: &str) -> Result<usize, BenchError> {
    match Response::parse(&exchange(stream, |out| frame::encode_query(out, text))?)?.body {
        Body::Rows { count, .. } => Ok(count),
        Body::Void | Body::SchemaChange => Ok(0),
        other => Err(build_refusal(text, &other)),
    }
}

/// Sends one request and returns the frame of its reply.
fn exchange(
    stream: &mut (impl Read + Write),
    encode: impl FnOnce(&mut Vec<u8>),
) -> Result<Vec<u8>, BenchError> {
    let failed = |e| BenchError::io("setting up a connection to Cassandra (check --cassandra)", e);
    let mut request = Vec::new();
    encode(&mut request);
    stream.write_all(&request).map_err(failed)?;
    let mut reply = vec![0; HEADER_BYTES];
    stream.read_exact(&mut reply).map_err(failed)?;
    reply.resize(frame::measure_frame(&reply)?, 0);
    stream.read_exact(&mut reply[HEADER_BYTES..]).map_err(failed)?;
    Ok(reply)
}

fn build_refusal(request: &str, body: &Body<'_>) -> BenchError {
    match body {
        Body::Error { message, .. } => BenchError::Refused(format!(
            "Cassandra refused `{request}`: {message}; check its log, and that it is 4.0 or later"
        )),
        other => BenchError::Protocol(format!("{other:?} in reply to `{request}`")),
    }
}
