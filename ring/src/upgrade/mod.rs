//! Rolling upgrades: when the nodes of a cluster may begin to use new formats and messages.
//!
//! The topology holds a [`ClusterVersion`]. A node stores and sends only what every release of that
//! version reads, so it can go back to such a release. An operator raises the version in two steps:
//!
//! 1. The node that is asked checks that all nodes are reachable and support the version, and
//!    *pledges* it: it stores its view in a format on which earlier releases do not start. Each node
//!    that hears of a pledge does the same.
//! 2. Once all nodes have pledged, the leader of the topology log commits a [`VersionRaise`]. From
//!    then on nodes refuse links to earlier releases.
//!
//! A node that goes back between the check and its own pledge stays a full member; the raise waits
//! for it. A cluster whose nodes all start on new data directories raises its version by itself.
//!
//! A release always uses its [oldest](Release::oldest) version. A node pledges that before it serves,
//! and links to no release that lacks it. So the leader commits a raise up to it without waiting for
//! any node, and no request waits for that raise.
//!
//! Each node sends its [`Announcement`] on every new link and after every change. [`Upgrade`] holds
//! what the others have announced.
//!
//! Invariants: the version never falls. A pledge is announced only when it is durable. The version
//! is at most the pledge of every node that had data when it was raised above the oldest.

mod announcement;
mod state;
#[cfg(test)]
mod tests;

pub use announcement::{Announcement, Release};
pub use state::{RaiseError, Upgrade};
