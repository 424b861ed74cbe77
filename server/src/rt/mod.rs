//! Runtime: one pinned executor per core, with sockets, files, timers and messages between cores.
//!
//! [`RtEnv`] is the environment that the engine and the node run in; a [`ConnectionHandler`] gives
//! received bytes their meaning. No other module names glommio or `io_uring`.
//!
//! **Executor.** glommio provides a thread pinned to each CPU and four task queues (foreground,
//! flush, compaction, background) that share it 1000 : 400 : 200 : 50. With its debt, the share of
//! compaction grows to 1000.
//!
//! **Ring.** Everything that waits for the kernel runs on a second `io_uring` per core, which is
//! ours: glommio's TCP path costs more than twice the CPU
//! (`docs/decisions/0001-own-ring-beside-glommio.md`). The driver task runs it in turns. A turn
//! reaps completions, passes received bytes and messages of other cores to the handler, wakes
//! expired timers and queues one send per connection with output; then one `io_uring_enter` submits
//! all of it. If no task is runnable, the driver blocks in that call: a core sleeps nowhere else.
//! If tasks are runnable and the ring is quiet, the driver parks, and every task checks the ring
//! when it yields (`Env::coop`) and after each poll. Work that does not yield delays all requests
//! of its core; `node.long_steps` counts such steps.
//!
//! **Order.** A turn handles the input of peers before that of clients, and the messages that the
//! core sends itself before its sends. So where a control core shares the executor, admitted work
//! passes new requests, and a new write sees those that have arrived with it.
//!
//! **Syncs.** While the node syncs, a saturated core offers its CPU to the kernel's threads every
//! 50 µs, and spreads the input that one turn has found over several short ones.
//!
//! **Mesh.** Each ordered pair of cores has a single-producer queue of 1024 messages. Messages that
//! do not fit wait at the sender, in order. An eventfd wakes a receiver that sleeps.
//!
//! **Sockets.** One core accepts and distributes clients over the data cores; a connection can move
//! to another core together with its unread input. Receives are multishot and share 256 buffers of
//! 16 KiB per core. A connection has one send in flight, and its input is not read while more
//! output waits. The kernel drops the rest of a refused upload without a copy.
//!
//! **Helpers.** TLS handshakes and password hashes run on other threads, which post their results
//! to a core's mailbox and ring its doorbell.
//!
//! **Log.** Lines for the operator go through a thread, so that a core never waits for the reader
//! of standard error.
//!
//! **Files.** Direct I/O. An operation owns its buffer, paths and descriptor until the kernel
//! completes it, so a dropped future never frees memory that the kernel still uses.

pub mod executor;
pub mod mesh;
pub mod preflight;

mod buffers;
mod connection;
mod coop;
mod core;
mod dial;
pub(crate) mod disk_probe;
mod driver;
mod driver_waker;
mod env;
mod file;
mod helper;
pub(crate) mod inventory;
mod listener;
mod log;
mod log_file;
mod op;
mod park_timer;
mod refusals;
mod ring;
mod serve;
mod socket;
mod stall;
mod sync_priority;
mod task_queues;
mod timers;
mod tls;
mod watchdog;

pub use env::RtEnv;
pub use executor::{CoreContext, Cores, CoresConfig, RtError, Stopper};
pub use file::RtFile;
pub use helper::{Mailbox, spawn_helper};
pub(crate) use helper::{give_way, spawn_helper_among};
pub use log::{flush_log, install_log, log_line, log_to_file, log_to_standard_error, reopen_log};
pub use serve::{ConnectionHandler, NetStats, ServeOptions};
pub use tls::TlsThread;
