//! Deterministic simulation: one seed replays one history.
//!
//! [`Sim`] is a single-threaded executor with virtual time: the clock jumps to the next timer when
//! no task is ready, so an idle hour costs nothing. Each choice is drawn from the seed: which ready
//! task runs next, how long an I/O takes, which operation fails, what a crash leaves. All of them
//! are folded into [`Sim::trace_hash`]; equal hashes mean equal histories.
//!
//! [`SimEnv`] implements the engine's [`Env`](coronet_lsm::env::Env) for one process of one node. A
//! crash drops the tasks and timers of the process and fails its handles; the node's disk survives.
//!
//! [`Disk`] tracks unsynced changes: bytes per 512-byte sector, names per directory.
//! * [`Sim::crash`] is a power failure. Synced data survives; of the rest a random part does, with
//!   torn writes, and per directory a prefix of the operations.
//! * [`Sim::kill`] ends the process only. Completed writes survive; some that were in flight land
//!   while the next process runs, as those of `io_uring` do.
//! * [`Faults`] makes operations fail, corrupts or misdirects them silently, or fills the disk.
//!
//! The crate does not simulate nodes or networks. Tests of the engine that use it live in
//! `lsm/tests`: unit tests of `coronet-lsm` would see another build of that crate.
//!
//! ```
//! use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode};
//! use coronet_sim::Sim;
//! use std::path::Path;
//!
//! let sim = Sim::new(7);
//! let env = sim.node_env("a");
//! sim.block_on(async {
//!     let file = env.open(Path::new("/f"), OpenMode::CreateNew).await.unwrap();
//!     let (done, _) = file.write_at(0, AlignedBuf::zeroed(4096)).await;
//!     done.unwrap();
//!     file.sync().await.unwrap();
//!     env.sync_dir(Path::new("/")).await.unwrap();
//! });
//! let env = sim.crash(&env); // power failure: synced data survives
//! assert_eq!(env.disk().files().len(), 1);
//! ```

mod completion;
mod delegate;
mod disk;
mod env;
mod exec;
mod meter;
mod rng;
mod seeds;
mod sim;
mod trace;
mod waker;

pub use disk::{Disk, DiskImage, DiskStats, Faults, Latency, SECTOR_BYTES};
pub use env::{SimEnv, SimFile};
pub use meter::{DiskWork, Meter};
pub use rng::Rng;
pub use seeds::for_each_seed;
pub use sim::Sim;
