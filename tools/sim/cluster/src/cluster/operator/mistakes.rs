//! Mistakes and misfortunes. Each ends with what the operator does on noticing it.

use std::time::Duration;

use coronet_net::{ErrorCode, Status};
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, Topology};

use super::Outcome;
use super::manual::{self, list_running_nodes, plan_change};
use super::site::Site;

type Mistake = fn(&mut Site) -> Outcome;

pub(super) const MISTAKES: [(&str, Mistake); 13] = [
    ("omitted settings", omit_settings),
    ("changed setting", change_setting),
    ("empty directory", start_on_empty_directory),
    ("lost rack", lose_rack),
    ("old directory", start_on_old_directory),
    ("copied directory", start_on_copied_directory),
    ("removal without a majority", remove_without_majority),
    ("interrupted command", interrupt_and_repeat_command),
    ("wrong node removed", remove_wrong_node),
    ("replaced disks", replace_disks),
    ("two lost racks", lose_two_racks),
    ("needless new log", refound_needlessly),
    ("replaced disk returns", start_on_replaced_disk),
];

fn fetch_topology(site: &Site, at: usize) -> Outcome<Topology> {
    site.fetch_topology(at).ok_or_else(|| format!("liveness: node {at} has no topology"))
}

fn maybe_begin_change(site: &mut Site) -> Outcome {
    if site.toss_coin() {
        manual::begin_a_change(site)?;
        site.pause(0..2_000);
    }
    Ok(())
}

/// Runs a host until the operator notices the mistake.
fn run_for_a_while(site: &mut Site, at: usize) {
    site.stop(&[at]);
    site.pause(1_000..3_000);
    site.start(&[at]);
    site.pause(1_000..10_000);
    site.stop(&[at]);
    site.pause(1_000..2_000);
}

fn run_with_settings(site: &mut Site, change: impl FnOnce(&mut crate::Membership)) -> Outcome {
    maybe_begin_change(site)?;
    let at = site.pick_host();
    let usual = site.world.hosts[at].membership.clone();
    change(&mut site.world.hosts[at].membership);
    run_for_a_while(site, at);
    site.world.hosts[at].membership = usual;
    site.start(&[at]);
    Ok(())
}

fn omit_settings(site: &mut Site) -> Outcome {
    run_with_settings(site, |node| {
        node.settings.initial_nodes.clear();
        node.joined_view = None;
    })
}

fn change_setting(site: &mut Site) -> Outcome {
    let which = site.world.rng.below(5);
    run_with_settings(site, |node| match which {
        0 => node.settings.name = "other".to_owned(),
        1 => node.settings.replicas = 1,
        2 => node.settings.rack = "other".to_owned(),
        3 => node.settings.context_secret = Some("other".to_owned()),
        _ => {
            node.settings.initial_nodes = vec![node.address.into()];
            node.joined_view = None;
        }
    })
}

/// The volume is not mounted.
fn start_on_empty_directory(site: &mut Site) -> Outcome {
    maybe_begin_change(site)?;
    let at = if site.toss_coin() { 0 } else { site.pick_host() };
    let volume = site.swap_disk(at, None);
    let view = site.fetch_view((at + 1) % site.hosts().len());
    let joined_view = &mut site.world.hosts[at].membership.joined_view;
    *joined_view = joined_view.take().and(view);
    run_for_a_while(site, at);
    site.swap_disk(at, Some(&volume));
    site.start(&[at]);
    Ok(())
}

fn start_on_old_directory(site: &mut Site) -> Outcome {
    let at = site.pick_host();
    let copy = site.swap_disk(at, None);
    site.swap_disk(at, Some(&copy));
    site.start(&[at]);
    manual::restore_order(site)?;
    if site.toss_coin() {
        manual::complete_a_change(site)?;
    }
    site.pause(0..10_000);
    site.swap_disk(at, Some(&copy));
    site.ledger.record_loss();
    site.start(&[at]);
    Ok(())
}

/// The copy runs on the spare host, beside its original and then perhaps in its place.
fn start_on_copied_directory(site: &mut Site) -> Outcome {
    let (at, spare) = (site.pick_host(), site.hosts().end);
    let copy = site.swap_disk(at, None);
    site.swap_disk(at, Some(&copy));
    site.start(&[at]);
    manual::restore_order(site)?;
    site.swap_disk(spare, Some(&copy));
    site.world.hosts[spare].membership.joined_view =
        site.world.hosts[at].membership.joined_view.clone();
    run_for_a_while(site, spare);
    if site.toss_coin() {
        site.stop(&[at]);
        site.ledger.record_loss();
        run_for_a_while(site, spare);
        site.ledger.record_loss();
        site.start(&[at]);
    }
    Ok(())
}

fn remove_without_majority(site: &mut Site) -> Outcome {
    let at = site.pick_host();
    let others = site.list_other_racks(at);
    let before = fetch_topology(site, at)?;
    site.stop(&others);
    site.pause(0..4_000);
    let removal = plan_change(&before, list_running_nodes(site)).ok_or("no plan")?;
    let status = site.send_command(at, &removal);
    if status == Some(Status::Error(ErrorCode::InDoubt)) {
        site.pause(100..2_000);
        if site.read_counter(at, "cluster.pending_commands") != Some(1) {
            return Err("failed command: a removal in doubt is not shown".to_owned());
        }
        site.send_command(at, &Command::Cancel { epoch: Epoch(before.table().epoch().0 + 1) });
    }
    site.start(&others);
    site.pause(12_000..14_000);
    let after = fetch_topology(site, at)?;
    match after.change().is_none() && after.nodes() == before.nodes() {
        true => Ok(()),
        false => Err(format!("failed command: a removal took effect after {status:?}")),
    }
}

fn interrupt_and_repeat_command(site: &mut Site) -> Outcome {
    let epoch = fetch_topology(site, 0)?.table().epoch();
    let mut change = Vec::new();
    manual::plan_new_weights(site, 0).ok_or("no plan")?.encode(&mut change);
    for _ in 0..3 {
        let at = site.pick_host();
        let patience = Duration::from_millis(site.world.rng.below(30));
        site.send_change(at, &change, patience);
        if site.toss_coin() {
            site.stop(&[at]);
        }
        site.pause(1_000..3_000);
        site.start(&[at]);
    }
    site.pause(9_000..10_000);
    manual::restore_order(site)?;
    match fetch_topology(site, 0)?.table().epoch().0 - epoch.0 {
        0 | 1 => Ok(()),
        _ => Err("failed command: a repeated change was applied twice".to_owned()),
    }
}

/// One node is down, and the operator gives up another one.
fn remove_wrong_node(site: &mut Site) -> Outcome {
    let dead = site.pick_host();
    let [wrong, at] = [1, 2].map(|step| (dead + step) % site.hosts().len());
    let wrong_id = site.find_node(wrong)?;
    let mut nodes = list_running_nodes(site);
    nodes.retain(|node| node.id != wrong_id);
    site.stop(&[dead]);
    site.pause(3_000..5_000);
    site.send_command(at, &plan_change(&fetch_topology(site, at)?, nodes).ok_or("no plan")?);
    site.pause(0..5_000);
    if let Some(target) = fetch_topology(site, at)?.target().filter(|_| site.toss_coin()) {
        site.send_command(at, &Command::Cancel { epoch: target.epoch() });
    }
    site.start(&[dead]);
    site.pause(5_000..6_000);
    site.wait_until("the removal ends", |site| {
        site.fetch_topology(at).is_some_and(|it| it.change().is_none())
    })?;
    if fetch_topology(site, at)?.is_removed(wrong_id) {
        site.join(wrong, at, None)?;
    }
    Ok(())
}

/// Two racks lose all their disks, perhaps in a power cut of the whole site.
fn replace_disks(site: &mut Site) -> Outcome {
    maybe_begin_change(site)?;
    let survivor = site.pick_host();
    let others = give_up_other_racks(site, survivor);
    if site.toss_coin() {
        let rack = site.list_rack_of(survivor);
        site.stop(&rack);
        site.pause(1_000..3_000);
        site.start(&rack);
    }
    site.pause(3_000..5_000);
    others.into_iter().try_for_each(|at| site.join(at, survivor, Some(site.find_node(at)?)))
}

/// The old disk runs while its replacement is down, on the same host or on the spare one. Another
/// rack is down meanwhile, so every quorum would count on that disk.
fn start_on_replaced_disk(site: &mut Site) -> Outcome {
    let at = site.pick_host();
    let [behind, ahead] = [1, 2].map(|step| site.list_rack_of(at + step));
    let id = site.find_node(at)?;
    let old = site.swap_disk(at, None);
    site.ledger.record_loss();
    site.join(at, ahead[0], Some(id))?;
    manual::restore_order(site)?;
    site.pause(1_000..2_000);
    site.stop(&behind);
    site.pause(5_000..8_000);
    site.stop(&ahead);
    let new = site.swap_disk(at, None);
    let host = if site.toss_coin() { at } else { site.hosts().end };
    site.swap_disk(host, Some(&old));
    site.world.hosts[host].membership.joined_view =
        site.world.hosts[at].membership.joined_view.clone();
    site.start(&behind);
    site.start(&[host]);
    site.wait_until("the old disk is barred", |site| {
        site.fetch_readiness(host).is_some_and(|text| text.contains("was replaced"))
    })?;
    run_for_a_while(site, host);
    site.swap_disk(at, Some(&new));
    site.start(&[at]);
    site.start(&ahead);
    Ok(())
}

fn give_up_other_racks(site: &mut Site, survivor: usize) -> Vec<usize> {
    let others = site.list_other_racks(survivor);
    site.stop(&others);
    site.ledger.record_loss();
    site.ledger.record_loss();
    others
}

fn lose_rack(site: &mut Site) -> Outcome {
    maybe_begin_change(site)?;
    let host = site.pick_host();
    let rack = site.list_rack_of(host);
    site.stop(&rack);
    site.ledger.record_loss();
    let contact = site.list_other_racks(host)[0];
    rack.into_iter().try_for_each(|at| site.join(at, contact, None))
}

fn lose_two_racks(site: &mut Site) -> Outcome {
    maybe_begin_change(site)?;
    let survivor = site.pick_host();
    let others = give_up_other_racks(site, survivor);
    site.pause(5_000..8_000);
    site.list_rack_of(survivor).into_iter().try_for_each(|at| manual::refound_log(site, at))?;
    others.into_iter().try_for_each(|at| site.join(at, survivor, None))
}

/// The racks that seemed lost return with their disks.
fn refound_needlessly(site: &mut Site) -> Outcome {
    let survivor = site.pick_host();
    let others = site.list_other_racks(survivor);
    site.stop(&others);
    site.pause(5_000..8_000);
    manual::refound_log(site, survivor)?;
    site.start(&others);
    Ok(())
}
