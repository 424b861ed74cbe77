//! What only the trees of objects have: heads in the handles of blobs, and a bounded policy.

use coronet_lsm::{CompactionPolicy, Keyspace, Options};
use coronet_ring::causality::replacement::cut_head;

use crate::node::NodeEnv;
use crate::node::shard::context::Context;

/// The options with which the engine opens. A bounded policy is only for new keyspaces of objects:
/// a tree with data and no stored policy has been leveled, and stays so.
pub(super) fn to_opening_options(configured: &Options) -> Options {
    let mut options = configured.clone();
    if let Some(tree) = configured.compaction.tree().filter(|_| configured.compaction.is_bounded())
    {
        let level1_run = tree.level1_bytes / u64::from(tree.shape(1).runs);
        options.compaction = CompactionPolicy::leveled().sized(level1_run, tree.table_bytes);
    }
    options
}

/// Has no effect on a tree with data or a stored policy.
pub(super) fn propose_policy<E: NodeEnv>(context: &Context<E>, tree: &Keyspace<E>) {
    let policy = &context.config().engine.compaction;
    if policy.is_bounded() {
        tree.propose_policy(policy.clone());
    }
}

pub(super) async fn prepare_tree<E: NodeEnv>(tree: &Keyspace<E>) -> coronet_lsm::Result<()> {
    tree.store_heads(cut_head);
    tree.store_proposed_policy().await
}
