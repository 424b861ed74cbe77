//! Plans the [placement](coronet_model::placement): which nodes replicate which partitions.
//!
//! [`rebalance`] derives the next placement table from the last one and the new set of nodes, first
//! for N = 3, then for each larger N with the earlier replicas fixed:
//!
//! 1. `quota` gives each node a number of replicas by weight, within what its rack may hold.
//! 2. `plan` reassigns the replicas of removed nodes, and moves replicas from nodes above their
//!    quota to nodes below it. So a join moves only the new node's share.
//! 3. `grouping` chooses, among equally many moves, those that leave few [`copysets`].
//! 4. `order` arranges the first 3 replicas so that N = 1 and N = 2 are balanced as well.
//!
//! Invariants: the replicas of a partition are on distinct nodes and on as many racks as possible;
//! for N = 3 a node is at most one partition away from its quota; the same nodes and the same
//! previous placement table give the same result on every node. [`report`] measures balance and
//! movement, so that an operator can preview a change.

pub mod copysets;
mod grouping;
mod order;
mod plan;
mod quota;
pub mod rebalance;
pub mod report;

pub use copysets::analyze_copysets;
pub use coronet_model::placement::{partition, subpartition, table};
pub use rebalance::{create_table, rebalance_table};
pub use report::{count_moves, measure_balance};
