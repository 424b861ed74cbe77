//! The client and a cluster of scripted nodes.

mod clocks;
mod cluster;
mod cut_off;
mod discovery;
mod failover;
mod hedges;
mod retries;
mod routing;
mod updates;
