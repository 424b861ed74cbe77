//! RESP2 and RESP3, the protocols of Redis: `docs/using/REDIS.md` lists the commands.
//!
//! A [`connection`] lets [`parse`] split its stream into [`arguments`], which [`decode`] turns into
//! a [`command`] of the [`table`]. [`session`] handles those that concern only the connection.
//! Each of the others becomes a [`task`] of one or more requests of the binary protocol.
//! Tasks wait in the [`pipeline`] for their replies, which [`reply`] encodes. Between MULTI and
//! EXEC a [`transaction`] queues the commands.

mod arguments;
mod atomic;
mod cluster;
mod command;
mod connection;
mod data_types;
mod decode;
mod empty_key;
pub(super) mod errors;
mod explain;
mod flush;
mod footprint;
mod glob;
mod info;
mod key_by_key;
mod key_writes;
mod keys;
mod login;
mod mutate;
mod parse;
mod pipeline;
mod refusals;
mod rename;
mod repetition;
mod reply;
mod requests;
mod sample;
mod scan;
pub mod script;
mod select;
mod session;
mod sets;
mod share;
mod table;
mod task;
mod transaction;
mod update;
pub mod view;
mod watch;

use super::{FindOrder, ReadContext};
pub(super) use connection::RespConnection;
use script::NodeScripts;
pub use select::{find_database, is_database};
use view::FindView;

/// Each command reserves this many consecutive request ids.
const MAX_COMMAND_REQUESTS: u64 = 1 << 16;

/// What a command needs to know of the node.
pub(super) struct NodeState<'a> {
    pub context: ReadContext,
    pub find_order: FindOrder<'a>,
    pub find_view: FindView<'a>,
    pub scripts: NodeScripts<'a>,
}
