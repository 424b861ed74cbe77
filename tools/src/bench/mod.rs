//! `coronet bench`, the load generator; `docs/operating/BENCH.md` is its manual.
//!
//! A `session` runs phases (fill, warm-up, measurement) on one or more generator processes
//! (`workers` in the parent, `worker` in the child). In each of them one thread drives all its
//! connections (`generator`), and a [`driver::Driver`] encodes the requests for Coronet, Redis,
//! memcached, etcd, Cassandra or the raw baseline. The processes return histograms, which the
//! parent adds up, while its `sampler` reads the counters of the nodes. Each measurement becomes a
//! [`report::Report`], from which text, JSON, the `page` and the verdict of `compare` are derived.
//! It includes the `environment`, and the `amplification` if `settling` finds that it holds.
//!
//! With `hosts`, the `link` to a process is ssh, and `remote` adds a greeting, the login and
//! heartbeats to its messages. The loss of a process fails the measurement.
//!
//! In an open loop latency is measured from the scheduled send time, so a stalled server is charged
//! for all requests that were due while it stood still (no coordinated omission). The generator
//! sleeps until its `alarm` rings, because a spinning thread delays the kernel's work on its CPU.
//!
//! Invariant: every request that is sent ends as one success or one error. A connection that breaks
//! or stays silent fails its requests and is replaced (`pool`, `dialer`); the run continues.

mod advice;
mod alarm;
pub(crate) mod amplification;
pub(crate) mod args;
mod cassandra;
pub(crate) mod compare;
mod connection;
mod coronet;
mod dialer;
pub mod driver;
mod environment;
mod etcd;
pub mod foreign;
mod generator;
pub mod histogram;
pub(crate) mod hosts;
mod job;
pub(crate) mod keys;
mod link;
mod memcached;
pub(crate) mod page;
mod phase;
mod pool;
mod presets;
pub mod process;
pub(crate) mod random;
mod raw;
pub mod record;
pub(crate) mod remote;
pub mod report;
pub(crate) mod resp;
mod resp_wait;
mod sampler;
pub mod search;
mod series;
pub(crate) mod server_side;
pub(crate) mod session;
mod settling;
mod source;
mod statistics;
mod stream;
mod text;
pub(crate) mod worker;
pub(crate) mod workers;
pub mod workload;
mod ycsb_file;
