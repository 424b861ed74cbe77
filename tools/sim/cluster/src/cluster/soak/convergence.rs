//! Checks that the second region ends with equal replicas and with the values of the first.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_ring::{Conflicts, Expiry, KeyspaceId, ObjectRef};

use crate::cluster::backups::TARGET_KEYSPACE;
use crate::cluster::check::{HealedCluster, decode_visible_values};
use crate::cluster::history::{KeyRules, KeyStyle, format_key};
use crate::cluster::workloads::Workloads;
use crate::cluster::world::World;
use crate::cluster::{leftovers, membership};

/// Comparisons before a difference is a violation; the relays compare the regions once per minute.
const MAX_COMPARISONS: usize = 4;
const COMPARISON_BACKOFF: Duration = Duration::from_secs(30);

/// Moves the partner's violations to the history of the first region.
pub(super) fn check_partner(world: &mut World, workloads: &Workloads) {
    membership::wait_until_settled(world);
    let Some(mut partner) = world.partner.take() else { return };
    membership::wait_until_settled(&mut partner);
    add_replicated_keys(world, &partner, workloads);
    let mut failed = Vec::new();
    world.sim.block_on(check_replicas(world, &partner, &mut failed));
    leftovers::check_cleanup(&mut partner);
    failed.append(&mut partner.history.borrow_mut().violations);
    let failed = failed.iter().map(|violation| format!("{violation} (second region)"));
    world.history.borrow_mut().violations.extend(failed);
    world.partner = Some(partner);
}

fn add_replicated_keys(world: &World, partner: &World, workloads: &Workloads) {
    let first = world.history.borrow();
    let mut second = partner.history.borrow_mut();
    for key in first.keys().iter().chain(&first.other_keys) {
        // FIFO keyspaces are not replicated.
        if !first.rules(key).is_fifo {
            second.add_key(key, first.rules(key));
        }
    }
    let keyspace = KeyspaceId::of(TARGET_KEYSPACE);
    for key in workloads.backups.iter().flat_map(|operator| operator.list_keys()) {
        second.add_key(&key, KeyRules { keyspace, ..KeyRules::new(KeyStyle::Siblings) });
    }
}

async fn check_replicas(world: &World, partner: &World, failed: &mut Vec<String>) -> Option<()> {
    let env = world.sim.node_env("clients");
    let first = HealedCluster::connect_world(&env, world, failed).await?;
    let mut second = HealedCluster::connect_world(&env, partner, failed).await?;
    second.keys.extend(world.typed_clients.iter().flat_map(|clients| clients.list_keys()));
    let mut differences = Vec::new();
    for _ in 0..MAX_COMPARISONS {
        differences = find_differences(&first, &second).await;
        if differences.is_empty() {
            break;
        }
        env.sleep(COMPARISON_BACKOFF).await;
    }
    failed.extend(differences);
    failed.extend(second.check_anti_entropy().await);
    failed.extend(second.check_corrections().await);
    failed.extend(world.typed_clients.as_ref()?.check_replicas(&second).await);
    Some(())
}

/// All replicas of both regions must have the same siblings. Values with a time to live are left
/// out, because they have expired.
async fn find_differences(first: &HealedCluster<'_>, second: &HealedCluster<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for key in &second.keys {
        let rules = second.history.borrow().rules(key);
        if rules.can_lose_values() {
            continue;
        }
        let mut copies = first.read_copies_in(rules.keyspace, key).await;
        copies.extend(second.read_copies_in(rules.keyspace, key).await);
        // Anti-entropy skips these items of the queue, whose own check needs one copy per region.
        if copies.iter().flatten().any(|copy| has_expiring_value(copy)) {
            continue;
        }
        let values: Vec<_> = copies
            .iter()
            .map(|copy| decode_visible_values(copy.as_deref(), Conflicts::Siblings))
            .collect();
        if values.windows(2).any(|pair| pair[0] != pair[1]) {
            let counts: Vec<_> = values.iter().map(Vec::len).collect();
            found.push(format!("{}: regions differ: {counts:?} values", format_key(key)));
        }
    }
    found
}

fn has_expiring_value(copy: &[u8]) -> bool {
    ObjectRef::decode(copy).unwrap_or_default().values().any(|value| value.expiry != Expiry::NEVER)
}
