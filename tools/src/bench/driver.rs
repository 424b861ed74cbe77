//! The interface of a protocol to the load generator: connect, encode requests, parse replies.

use std::borrow::Cow;
use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use coronet_net::Quorum;
use serde::{Deserialize, Serialize};

use super::stream::Stream;

/// The error of a conditional write whose condition is false.
pub const KEY_ABSENT: &str = "key-absent";

/// The kinds of requests whose latencies are recorded separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    Get,
    Put,
    Scan,
    /// Read-modify-write: a read and a write on the wire, one request in the report.
    Rmw,
    Delete,
    Extend,
    Increment,
    SetField,
    Conditional,
}

impl Op {
    pub const ALL: [Op; 9] = {
        use Op::*;
        [Get, Put, Scan, Rmw, Delete, Extend, Increment, SetField, Conditional]
    };
    /// Those that store a value.
    pub const WRITES: [Op; 6] =
        [Op::Put, Op::Rmw, Op::Extend, Op::Increment, Op::SetField, Op::Conditional];
}

impl std::fmt::Display for Op {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names = [
            "get",
            "put",
            "scan",
            "rmw",
            "delete",
            "extend",
            "increment",
            "set_field",
            "conditional",
        ];
        f.pad(names[*self as usize])
    }
}

/// R and W, coded as in [`Quorum`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorums {
    pub r: u8,
    pub w: u8,
}

impl std::fmt::Display for Quorums {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = |code| match Quorum(code) {
            Quorum(0) => "default".to_owned(),
            Quorum::MAJORITY => "quorum".to_owned(),
            Quorum::AVAILABLE => "available".to_owned(),
            Quorum::ALL => "all".to_owned(),
            Quorum(number) => number.to_string(),
        };
        write!(f, "R={} W={}", name(self.r), name(self.w))
    }
}

#[derive(Clone, Copy)]
pub enum WireRequest<'a> {
    Get,
    Put {
        value: &'a [u8],
        context: &'a [u8],
    },
    Delete,
    /// Lists up to `limit` keys that have `prefix` and follow the request's key.
    Scan {
        prefix: &'a [u8],
        limit: u32,
    },
    GetMap,
    Extend,
    Increment,
    /// Gives `count` fields from number `first` on the same value.
    SetFields {
        first: u32,
        count: u32,
        value: &'a [u8],
    },
    PutIfPresent {
        value: &'a [u8],
    },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    Value(&'a [u8]),
    Missing,
    Stored,
    /// A scan returned keys.
    Listed,
    /// The server returned an error of this kind.
    Failed(Cow<'a, str>),
}

/// The first item in a connection's input.
#[derive(Debug, PartialEq, Eq)]
pub enum ParsedReply<'a> {
    Reply {
        /// Length of the reply; 0 if the same bytes complete another request as well.
        consumed: usize,
        /// Id that the request was encoded with; `None` means the oldest request in flight.
        id: Option<u64>,
        outcome: Outcome<'a>,
    },
    /// Length of a message that completes no request.
    Skip(usize),
    /// The reply is cut off; it has at least this many bytes in total.
    Incomplete(usize),
}

/// The sending side of a connection.
#[derive(Default)]
pub struct Output<S = ()> {
    pub bytes: Vec<u8>,
    /// See [`Driver::State`].
    pub state: S,
}

/// An error that aborts the run.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error(
        "cannot connect to {addr}: {source}; check the address, or start a node with `coronetd dev`"
    )]
    Connect { addr: String, source: std::io::Error },
    #[error("{context}: {source}; check the server's log and this shell's `ulimit -n`")]
    Io { context: String, source: std::io::Error },
    #[error("unexpected reply from the server: {0}; check that the port is that of this protocol")]
    Protocol(String),
    /// The server or the operating system does not allow the run as configured.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unavailable(String),
    #[error("a generator process ended without a result: check whether memory ran out")]
    WorkerLost,
}

impl BenchError {
    pub fn io(context: impl Into<String>, source: std::io::Error) -> BenchError {
        BenchError::Io { context: context.into(), source }
    }

    /// Whether the same run may succeed later.
    pub fn is_unavailable(&self) -> bool {
        match self {
            BenchError::Connect { .. } | BenchError::Unavailable(_) => true,
            BenchError::Io { source, .. } => source.kind() != ErrorKind::NotFound,
            BenchError::Protocol(_) | BenchError::Refused(_) | BenchError::WorkerLost => false,
        }
    }
}

/// A wire protocol. The default methods suit a single server that does not expose its cores.
pub trait Driver: Clone + Send + 'static {
    /// Protocol state of one connection; it starts from the default on each new socket.
    type State: Default;

    /// Ids count up from 2, after that of the handshake. Otherwise they stay below the depth.
    const HAS_ASCENDING_IDS: bool = false;

    /// Addresses of the servers.
    fn nodes(&self) -> Vec<String>;

    /// Number of cores of all servers. Connection `number` serves the keys of `number % cores`.
    fn cores(&self) -> usize {
        1
    }

    /// Core that serves a key.
    fn owner(&self, _key: &[u8]) -> usize {
        0
    }

    /// The node that has the core of a connection.
    fn preferred_node(&self, _number: usize) -> usize {
        0
    }

    /// Opens a blocking socket to `node` and performs the protocol's handshake.
    fn connect(&self, number: usize, node: usize, timeout: Duration) -> Result<Stream, BenchError>;

    fn set_quorums(&mut self, _quorums: Quorums) {}

    /// Lets the next PUTs fail if their keys have no value. No request may be in flight.
    /// `RunArgs::check_support` refuses `--if-present` for the drivers that keep this default.
    fn set_conditional(&mut self, _is_conditional: bool) {}

    /// Gives all later writes this lifetime. Only Coronet and RESP have lifetimes, data types and
    /// [`WireRequest::PutIfPresent`].
    fn set_lifetime(&mut self, _millis: u64) {}

    fn encode(
        &mut self,
        out: &mut Output<Self::State>,
        id: u64,
        key: &[u8],
        request: WireRequest<'_>,
    );

    /// Appends what the protocol sends besides requests. Called before each write to the socket and
    /// after each read; an error replaces the connection.
    fn finish_batch(&mut self, _out: &mut Output<Self::State>) -> Result<(), BenchError> {
        Ok(())
    }

    /// Parses the first reply in `input`.
    fn parse<'a>(
        &mut self,
        state: &'a mut Self::State,
        input: &'a [u8],
    ) -> Result<ParsedReply<'a>, BenchError>;

    /// Whether the reply to an extension or a conditional write says that its key has no value.
    fn is_key_absent(_reply: &[u8]) -> bool {
        false
    }

    /// The causal context in the reply to a read.
    fn causal_context(_reply: &[u8]) -> &[u8] {
        &[]
    }
}

/// Opens a blocking socket whose reads wait no longer than `timeout`.
pub fn dial(addr: &str, timeout: Duration) -> Result<Stream, BenchError> {
    let open = || {
        let mut connected = Err(std::io::Error::from(ErrorKind::AddrNotAvailable));
        for resolved in addr.to_socket_addrs()? {
            connected = connected.or_else(|_| TcpStream::connect_timeout(&resolved, timeout));
        }
        let stream = connected?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        Stream::open(stream, addr)
    };
    open().map_err(|source| BenchError::Connect { addr: addr.to_owned(), source })
}
