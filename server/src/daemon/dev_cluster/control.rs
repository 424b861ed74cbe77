//! The socket through which `coronet dev` reaches the parent of a development cluster.
//!
//! A command is one line. The reply is `ok` or `error`, a space and a text. The socket is abstract
//! and named after the first client port, so it leaves no file behind.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

const MAX_LINE_BYTES: u64 = 1024;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::Subcommand)]
pub enum DevCommand {
    /// Start one more node and rebalance the partitions onto it.
    Add,
    /// End a node with SIGKILL.
    Kill {
        /// Select the node by its number, from 1.
        node: u16,
    },
    /// Start a node again, with its data.
    Start {
        /// Select the node by its number, from 1.
        node: u16,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum DevCommandError {
    #[error(
        "no development cluster responds at port {port} ({cause}): start one with `coronetd dev --nodes 3`, \
         or give the address of its node 1 with --addr"
    )]
    Unreachable { port: u16, cause: io::Error },
    #[error("{0}")]
    Refused(String),
}

impl DevCommand {
    /// Runs the command in the cluster whose first node has this client port. Returns the client
    /// address of the node that it has started or killed.
    pub fn send(self, port: u16) -> Result<String, DevCommandError> {
        let exchange = || {
            let mut stream = UnixStream::connect_addr(&to_socket_address(port)?)?;
            match self {
                DevCommand::Add => writeln!(stream, "add")?,
                DevCommand::Kill { node } => writeln!(stream, "kill {node}")?,
                DevCommand::Start { node } => writeln!(stream, "start {node}")?,
            }
            read_line(&stream)
        };
        let reply = exchange().map_err(|cause| DevCommandError::Unreachable { port, cause })?;
        match reply.strip_prefix("ok ") {
            Some(address) => Ok(address.to_owned()),
            None => Err(DevCommandError::Refused(reply.trim_start_matches("error ").to_owned())),
        }
    }

    pub(super) fn receive(stream: &UnixStream) -> Option<DevCommand> {
        stream.set_read_timeout(Some(COMMAND_TIMEOUT)).ok()?;
        let line = read_line(stream).ok()?;
        match line.split_once(' ') {
            None if line == "add" => Some(DevCommand::Add),
            Some(("kill", node)) => Some(DevCommand::Kill { node: node.parse().ok()? }),
            Some(("start", node)) => Some(DevCommand::Start { node: node.parse().ok()? }),
            _ => None,
        }
    }
}

pub(super) fn bind_socket(port: u16) -> io::Result<UnixListener> {
    UnixListener::bind_addr(&to_socket_address(port)?)
}

pub(super) fn send_reply(mut stream: UnixStream, result: Result<String, String>) {
    // The write fails if `coronet dev` was interrupted.
    let _ = match result {
        Ok(address) => writeln!(stream, "ok {address}"),
        Err(text) => writeln!(stream, "error {text}"),
    };
}

fn to_socket_address(port: u16) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("coronet-dev-{port}"))
}

fn read_line(stream: &UnixStream) -> io::Result<String> {
    let line = BufReader::new(stream.take(MAX_LINE_BYTES)).lines().next();
    line.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
}
