//! Tests of the simulator's own parts: its checkers, faults and reports.

mod availability;
mod caption;
mod cart;
mod commands;
mod crowds;
mod fault;
mod history;
mod linear;
mod minimize;
mod model;
mod network_faults;
mod node_transport;
mod operations;
mod pace;
mod pbs;
mod plot;
mod record;
mod regular;
mod seeded;
mod service_times;
mod session;
mod staleness;
mod swaps;
mod timeline;

use coronet_sim_cluster::checkers::{Kind, Op};

fn write(call: u64, ret: u64, value: u64) -> Op {
    Op { call, ret: Some(ret), kind: Kind::Write(value) }
}

fn read(call: u64, ret: u64, value: u64) -> Op {
    Op { call, ret: Some(ret), kind: Kind::Read(value) }
}

fn write_in_doubt(call: u64, value: u64) -> Op {
    Op { call, ret: None, kind: Kind::Write(value) }
}
