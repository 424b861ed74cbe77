//! Random compaction policies.
#![allow(clippy::unwrap_used, dead_code)] // not every test file uses them

use coronet_lsm::CompactionPolicy;
use coronet_sim::Rng;

/// A random policy with small sizes that never drops live entries.
pub fn draw_policy(rng: &mut Rng) -> CompactionPolicy {
    let names = [
        "leveled(fanout=4)",
        "leveled(fanout=10)",
        "tiered(fanout=3)",
        "tiered",
        "lazy_leveled",
        "bounded",
        "tree(fanout=3/5,runs=2/1,last=2)",
    ];
    let policy = names[rng.index(names.len())].parse::<CompactionPolicy>().unwrap();
    policy
        .sized(32 << (10 + rng.below(2)), 8 << (10 + rng.below(3)))
        .level0(2 + rng.below(3) as u32)
}
