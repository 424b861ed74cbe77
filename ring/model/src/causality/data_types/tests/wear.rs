//! Keys that hundreds of actors write.

use std::collections::BTreeMap;

use super::*;
use crate::causality::garbage::{has_garbage, strip_garbage};
use crate::causality::retired::WornKeys;
use crate::{Cycle, KeyspaceId, key_hash};

fn wear_out(replica: &mut Replica, actors: u64, write: impl Fn(&mut Replica)) {
    for _ in 0..actors {
        replica.actor.0 += 10;
        write(replica);
    }
}

#[test]
fn plain_key_of_300_actors_rejects_ghosts_and_retains_concurrent_writes() {
    let [mut a, mut absent, mut cut_off] = create_peers();
    let put = |value| Change { value: Some(value), ..Change::default().with_replace(true) };
    absent.apply_change(put(b"ghost")).unwrap();
    cut_off.apply_change(put(b"concurrent")).unwrap();
    a.merge_copy(&absent);
    wear_out(&mut a, 300, |a| assert_eq!(a.apply_change(put(b"new")), Ok(0)));
    a.delete_with(&a.read_context()).unwrap();
    a.merge_copy(&absent);
    a.merge_copy(&cut_off);
    assert!(a.object().values().map(|sibling| sibling.value).eq([b"concurrent"]));
}

#[test]
fn counter_that_a_release_has_worn_out_takes_writes_and_shrinks() {
    let [mut a] = create_peers();
    // With a partner region, so many actors begin no consolidation.
    a.surroundings.has_partners = true;
    wear_out(&mut a, 224, |a| increment_often(a, 1));
    let old_context = a.read_context();
    a.surroundings.has_partners = false;
    wear_out(&mut a, 76, |a| increment_often(a, 1));

    let trimmed = a.read_context();
    let mut deleted = a.clone();
    deleted.delete_with(&trimmed).unwrap();
    assert_eq!(deleted.value(), None);
    increment_often(&mut a, 1);
    assert_eq!(a.delete_with(&trimmed), Err(ChangeError::Changed));

    for _ in 0..6 {
        if has_garbage(&a.object()) {
            a.copy = strip_garbage(&a.object()).unwrap();
        }
        increment_often(&mut a, 1);
    }
    assert_eq!(a.value(), Some(TypedValue::Counter(307)));
    assert!(a.object().vector().len() <= 2 && !has_garbage(&a.object()));
    assert_eq!(a.delete_with(&old_context), Err(ChangeError::Changed));
}

#[test]
fn counter_shrinks_once_the_last_partner_is_removed() {
    let [mut a] = create_peers();
    a.can_have_imports = true;
    a.surroundings.has_partners = true;
    wear_out(&mut a, 200, |a| increment_often(a, 1));
    for (has_partners, count, actors) in [(true, 206, 200..=200), (false, 212, 1..=2)] {
        a.surroundings.has_partners = has_partners;
        for _ in 0..6 {
            increment_often(&mut a, 1);
            a.copy = strip_garbage(&a.object()).unwrap();
        }
        assert_eq!(a.value(), Some(TypedValue::Counter(count)));
        assert!(actors.contains(&a.object().vector().len()), "{:?}", a.object().vector());
    }
}

#[test]
fn step_waits_for_two_collections_while_there_is_a_partner() {
    let [mut a] = create_peers();
    a.surroundings.has_partners = true;
    wear_out(&mut a, 257, |a| increment_often(a, 1));
    for is_shrunk in [false, false, true] {
        a.copy = strip_garbage(&a.object()).unwrap();
        assert_eq!(a.object().vector().len() < 16, is_shrunk);
        increment_often(&mut a, 1);
    }
    assert_eq!(a.value(), Some(TypedValue::Counter(260)));
}

/// A replica, and a model of its copy that forgets nothing.
#[derive(Clone)]
struct Checked {
    replica: Replica,
    /// By step: the amount of the increments, or 0 for the addition of a member.
    writes: BTreeMap<u64, i64>,
    removed: BTreeSet<u64>,
}

impl Checked {
    fn merge_copy(&mut self, other: &Checked) {
        self.replica.merge_copy(&other.replica);
        self.writes.extend(&other.writes);
        self.removed.extend(&other.removed);
    }

    fn write(&mut self, step: u64, amount: i64) {
        for _ in 0..amount {
            self.replica.mutate(Mutation::increment(1).at(["count"])).unwrap();
        }
        if amount == 0 {
            self.replica.mutate(Mutation::add_members([step.to_string()]).at(["set"])).unwrap();
        }
        self.writes.insert(step, amount);
    }

    fn remove_counter(&mut self) {
        self.replica.mutate(Mutation::remove_fields(["count"])).unwrap();
        self.removed.extend(self.writes.iter().filter(|write| *write.1 > 0).map(|write| write.0));
    }

    fn remove_member(&mut self, from: u64) {
        let Some((step, _)) = self.writes.range(from..).find(|write| *write.1 == 0) else { return };
        self.replica.mutate(Mutation::remove_members([step.to_string()]).at(["set"])).unwrap();
        self.removed.insert(*step);
    }

    fn expect_value(&self) -> Option<TypedValue> {
        let live = || self.writes.iter().filter(|(step, _)| !self.removed.contains(step));
        let count = live().map(|(_, amount)| amount).sum();
        let members = live().filter(|write| *write.1 == 0).map(|write| write.0.to_string().into());
        let members: BTreeSet<_> = members.collect();
        let mut fields = BTreeMap::new();
        fields.extend((count > 0).then(|| (b"count".to_vec(), TypedValue::Counter(count))));
        fields.extend((!members.is_empty()).then(|| (b"set".to_vec(), TypedValue::Set(members))));
        (!fields.is_empty()).then_some(TypedValue::Map(fields))
    }
}

/// Each 48 steps the replicas observe their copies, and fetch each other's twice.
fn run_busy_history(seed: u64) {
    let mut all = create_peers::<3>().map(|replica| Checked {
        replica,
        writes: BTreeMap::new(),
        removed: BTreeSet::new(),
    });
    let mut worn_keys = <[WornKeys; 3]>::default();
    for step in 0..720 {
        let draw =
            |salt, bound| key_hash([seed, step, salt].map(u64::to_le_bytes).as_flattened()) % bound;
        let (stage, turn) = (step % 48 / 6, step as usize % 6);
        if stage == 0 && turn < 3 {
            let object = all[turn].replica.object();
            worn_keys[turn].enter_cycle(Cycle(step / 48 + 1));
            worn_keys[turn].observe_key(KeyspaceId::DEFAULT, b"", &object, Cycle(step / 48));
        } else if stage == 3 || stage == 5 {
            let source = all[(turn + 1 + turn / 3) % 3].clone();
            all[turn % 3].merge_copy(&source);
        }
        for (Checked { replica, .. }, worn_keys) in all.iter_mut().zip(&worn_keys) {
            if let Some(settled) = worn_keys.find_settled(KeyspaceId::DEFAULT, b"") {
                replica.copy = Some(settled.strip_object(&replica.object()).unwrap());
            }
        }
        let source = all[draw(0, 3) as usize].clone();
        let own = &mut all[draw(1, 3) as usize];
        match draw(2, 100) {
            0 => own.remove_counter(),
            1..3 => own.write(step, MAX_RECEIPTS as i64 + 2),
            3..10 => own.remove_member(draw(3, step + 1)),
            10..25 => own.write(step, 0),
            25..45 => own.replica.actor = Actor(draw(3, u64::MAX)),
            45..60 => own.merge_copy(&source),
            _ => own.write(step, 1),
        }
        assert_eq!(own.replica.value(), own.expect_value(), "seed {seed}, step {step}");
        assert!(own.replica.object().vector().len() < 80, "seed {seed}, step {step}");
    }
    let state = TypedState::load(&all[0].replica.object(), 0).unwrap();
    assert!(state.consolidation.unwrap().round > 1);
}

#[test]
#[ignore = "simulates many histories"]
fn busy_value_of_crashing_replicas_matches_the_model_and_sheds_actors() {
    (0..4).for_each(run_busy_history);
}
