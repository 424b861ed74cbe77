//! Apache Cassandra over version 4 of its native protocol, without TLS or users.
//!
//! Each request executes a prepared statement at QUORUM on a stream of its own, so replies arrive
//! in any order. `frame` is the wire format; `setup` creates the table and prepares the statements
//! on blocking sockets. A conditional write is a lightweight transaction at the default serial
//! level, SERIAL; QUORUM is the level of its commit.
//!
//! Limits: clusters of up to three nodes, and no compression, tracing or custom payloads.
//!
//! Invariant: every request is sent to a replica of its key, as by a token-aware client. The
//! keyspace has one replica per node, and a larger cluster is refused.

mod frame;
mod setup;

use std::time::Duration;

use self::frame::{Body, Response};
use self::setup::{Statements, Table};
use super::driver::{BenchError, Driver, KEY_ABSENT, Outcome, Output, ParsedReply, WireRequest};
use super::stream::Stream;

/// Stream ids are the non-negative values of an `i16`.
const MAX_DEPTH: u32 = 1 << 15;

/// Spreads the connections evenly over the nodes.
#[derive(Clone)]
pub struct CassandraDriver {
    nodes: Vec<String>,
    table: Table,
    statements: Statements,
    is_conditional: bool,
}

impl CassandraDriver {
    /// Creates the table unless it exists. `addrs` is a comma-separated list.
    pub fn new(addrs: &str, timeout: Duration) -> Result<CassandraDriver, BenchError> {
        let nodes: Vec<String> = addrs.split(',').map(str::to_owned).collect();
        let mut opened = setup::open(&nodes[0], timeout);
        for addr in &nodes[1..] {
            opened = opened.or_else(|_| setup::open(addr, timeout));
        }
        let mut stream = opened?;
        let table = Table::create(&mut stream)?;
        let statements = table.prepare(&mut stream, timeout)?;
        Ok(CassandraDriver { nodes, table, statements, is_conditional: false })
    }
}

pub fn check_depth(depth: u32) -> Result<(), String> {
    if depth > MAX_DEPTH {
        return Err(format!(
            "--depth is {depth}, a connection to Cassandra has {MAX_DEPTH} streams: use at most that"
        ));
    }
    Ok(())
}

/// Names the error codes that Cassandra returns under load, in failures or for a wrong setup.
fn describe_error(code: i32) -> Outcome<'static> {
    Outcome::Failed(match code {
        0x0000 => "server-error".into(),
        0x1000 | 0x1002 => "unavailable".into(),
        0x1001 => "overloaded".into(),
        0x1100 | 0x1200 => "deadline-exceeded".into(),
        0x1300 | 0x1500 => "replica-failed".into(),
        0x2200 => "invalid-argument".into(),
        0x2500 => "unprepared".into(),
        other => format!("cql-error-{other:#06x}").into(),
    })
}

impl Driver for CassandraDriver {
    type State = ();

    fn nodes(&self) -> Vec<String> {
        self.nodes.clone()
    }

    fn preferred_node(&self, number: usize) -> usize {
        number % self.nodes.len()
    }

    fn connect(&self, _: usize, node: usize, timeout: Duration) -> Result<Stream, BenchError> {
        let addr = &self.nodes[node];
        let mut stream = setup::open(addr, timeout)?;
        // Each node has its own prepared statements; their ids are hashes of the text.
        if self.table.prepare(&mut stream, timeout)? != self.statements {
            return Err(BenchError::Refused(format!(
                "{addr} has other ids for the same statements: run one version on all nodes"
            )));
        }
        Ok(stream)
    }

    fn set_conditional(&mut self, is_conditional: bool) {
        self.is_conditional = is_conditional;
    }

    fn encode(&mut self, out: &mut Output, id: u64, key: &[u8], request: WireRequest<'_>) {
        let Statements { select, insert, update_if_exists, delete } = &self.statements;
        let (statement, values): (_, &[&[u8]]) = match request {
            WireRequest::Get => (select, &[key]),
            WireRequest::Put { value, .. } if self.is_conditional => {
                (update_if_exists, &[value, key])
            }
            WireRequest::Put { value, .. } => (insert, &[key, value]),
            WireRequest::Delete => (delete, &[key]),
            _ => unreachable!("`RunArgs::check_support` refuses other requests"),
        };
        // `check_depth` keeps the ids in range.
        frame::encode_execute(&mut out.bytes, id as u16, statement, values);
    }

    fn parse<'a>(&mut self, _: &'a mut (), input: &'a [u8]) -> Result<ParsedReply<'a>, BenchError> {
        let consumed = frame::measure_frame(input)?;
        let Some(bytes) = input.get(..consumed) else {
            return Ok(ParsedReply::Incomplete(consumed));
        };
        let Response { stream, body } = Response::parse(bytes)?;
        let outcome = match body {
            Body::Void | Body::Transaction { is_applied: true } => Outcome::Stored,
            Body::Transaction { is_applied: false } => Outcome::Failed(KEY_ABSENT.into()),
            Body::Rows { first_cell, .. } => first_cell.map_or(Outcome::Missing, Outcome::Value),
            Body::Error { code, .. } => describe_error(code),
            other => return Err(BenchError::Protocol(format!("{other:?} in reply to EXECUTE"))),
        };
        Ok(ParsedReply::Reply { consumed, id: Some(stream.into()), outcome })
    }
}

#[cfg(test)]
mod tests;
