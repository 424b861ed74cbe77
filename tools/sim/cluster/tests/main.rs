//! All simulations, as one program. A filter selects a file: `cargo test -p coronet-sim-cluster
//! seeded::`.
//!
//! Seeded bugs and coverage marks are thread-local, so the tests do not affect each other.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

mod broken_nodes;
mod clocks;
mod cluster;
mod collisions;
mod concerns;
mod conditions;
mod deletions;
mod direct_rounds;
mod extensions;
mod fast_path;
mod full_disks;
mod given_tokens;
mod gossip_only;
mod hot_keys;
mod identity;
mod idle;
mod keyspaces;
mod large_rounds;
mod large_sets;
mod large_values;
mod linear_peer;
mod links;
mod losses;
mod lua;
mod node;
mod operator;
mod order;
mod order_holes;
mod parallel;
mod parts;
mod redis_numbers;
mod regions;
mod remote_mutations;
mod removals;
mod repair;
mod repetitions;
mod restores;
mod script;
mod seeded;
mod several_keys;
mod stepped;
mod support;
mod units;
mod ways;
