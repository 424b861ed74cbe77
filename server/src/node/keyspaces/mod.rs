//! Keyspace definitions on the control core.
//!
//! A client sends settings as text; [`settings`] turns them into a definition, whose engine options
//! [`engine`] parses. [`rollout`] sends the definition to all data cores and replies once it is
//! durable and they all serve it. Definitions spread by gossip, and [`super::cluster`] owns them.

mod engine;
mod fifo;
mod rollout;
mod settings;

pub use engine::normalize_policy;
pub(super) use engine::{EngineSettings, LINEARIZABLE, YES};
pub(super) use fifo::add_fifo_since;
pub(super) use rollout::{Rollout, STORED_VERSION, SaveTracker, reply_keyspaces};
pub(super) use settings::{
    alter_definition, create_definition, default_keyspace, has_same_settings, is_linearizable,
    is_switch_requested, read_quorums, resolve_definition, to_keyspace_info, with_replicas,
};
