//! Histories in which a replica reuses dots that it has lost, named after the Riak issue that
//! collected them (basho/riak_kv#679). Each destroys an acknowledged write if the replica continues
//! under its old incarnation, and each is detected first by [`amnesia::detect`].

use super::amnesia::{self, Amnesia};
use super::context::CausalContext;
use super::dot::Dot;
use super::hlc::Hlc;
use super::merge::{merge, merge_all};
use super::object::ObjectRef;
use super::update::{Change, apply};
use crate::ids::Actor;

/// One replica's copy of the key, its actor and its write counter.
struct Replica {
    me: Actor,
    issued: u64,
    stored: Option<Vec<u8>>,
}

impl Replica {
    fn new(me: u64) -> Self {
        Self { me: Actor(me), issued: 0, stored: None }
    }

    fn context(&self) -> Option<CausalContext> {
        self.stored.as_deref().map(|bytes| ObjectRef::decode(bytes).unwrap().context())
    }

    fn apply_write(
        &mut self,
        value: Option<&[u8]>,
        context: Option<&CausalContext>,
    ) -> CausalContext {
        let change = Change { value, context, ..Change::default() };
        let last_dot = Dot { actor: self.me, counter: self.issued };
        let mut bytes = Vec::new();
        let applied = apply(self.stored.as_deref(), &change, last_dot, Hlc(1), &mut bytes).unwrap();
        self.issued = applied.dot.unwrap().counter;
        self.stored = Some(bytes);
        applied.context
    }

    fn put_value(&mut self, value: &[u8]) -> CausalContext {
        self.apply_write(Some(value), None)
    }

    /// Receives another replica's object: checks it for amnesia, then merges it.
    fn receive_copy(&mut self, from: &Replica) -> Result<(), Amnesia> {
        let received = from.context().unwrap();
        amnesia::detect(self.me, self.issued, self.context().as_ref(), &received)?;
        self.merge_copy(from);
        Ok(())
    }

    fn merge_copy(&mut self, from: &Replica) {
        let mut bytes = Vec::new();
        let incoming = from.stored.as_deref().unwrap();
        merge(self.stored.as_deref(), incoming, &mut bytes).unwrap();
        if !bytes.is_empty() {
            self.stored = Some(bytes);
        }
    }
}

fn merge_values(replicas: &[&Replica]) -> Vec<Vec<u8>> {
    let copies = replicas.iter().filter_map(|replica| replica.stored.as_deref());
    let merged = merge_all(copies).unwrap().unwrap();
    let object = ObjectRef::decode(&merged).unwrap();
    object.values().map(|sibling| sibling.value.to_vec()).collect()
}

/// Writes `new` under a new actor, which then receives the peer's copy. Returns the merged values.
fn write_as_new_actor(peer: &Replica) -> Vec<Vec<u8>> {
    let mut new_actor = Replica::new(11);
    new_actor.put_value(b"new");
    new_actor.receive_copy(peer).unwrap();
    merge_values(&[&new_actor, peer])
}

/// The disk lost everything, the counter included, and the replica writes under its old actor.
#[test]
fn lost_disk_is_detected_as_never_issued() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    a.put_value(b"old 1");
    a.put_value(b"old 2");
    b.receive_copy(&a).unwrap();

    let mut same_actor = Replica::new(1);
    same_actor.put_value(b"new");
    let unguarded = merge_values(&[&same_actor, &b]);
    assert!(!unguarded.contains(&b"new".to_vec()), "without detection the write is lost");
    let lost = Amnesia::NeverIssued { dot: Dot::new(Actor(1), 2), issued: 1 };
    assert_eq!(same_actor.receive_copy(&b), Err(lost));

    assert_eq!(write_as_new_actor(&b).len(), 3);
}

/// Only this key was lost, to a corrupt block or a lost WAL tail. The counter continued to rise, so
/// the new write claims to have seen the old one.
#[test]
fn lost_key_is_detected_as_forgotten() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    a.put_value(b"old");
    b.receive_copy(&a).unwrap();
    a.stored = None;
    let forgotten = Amnesia::Forgotten { dot: Dot::new(Actor(1), 1), stored: 0 };
    assert_eq!(a.receive_copy(&b), Err(forgotten));

    a.put_value(b"new");
    let unguarded = merge_values(&[&a, &b]);
    assert_eq!(unguarded, [b"new".to_vec()], "without detection the old write is lost");

    assert_eq!(write_as_new_actor(&b).len(), 2);
}

/// A tombstone was collected while one replica still had it; then the key was written again.
#[test]
fn early_tombstone_collection_is_detected() {
    let mut a = Replica::new(1);
    let mut stale = Replica::new(3);
    let context = a.put_value(b"old");
    a.apply_write(None, Some(&context));
    stale.receive_copy(&a).unwrap();
    // The counter was stored in the object and is gone with it.
    a.stored = None;
    a.issued = 0;
    a.put_value(b"new");
    let unguarded = merge_values(&[&a, &stale]);
    assert!(unguarded.is_empty(), "without detection the new write is lost");
    assert!(matches!(a.receive_copy(&stale), Err(Amnesia::NeverIssued { .. })));

    assert_eq!(write_as_new_actor(&stale), [b"new".to_vec()]);
}

/// A backup restored an old copy and an old counter.
#[test]
fn restored_backup_is_detected_before_its_first_write() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    a.put_value(b"kept");
    let backup = a.stored.clone();
    let issued = a.issued;
    a.put_value(b"after the backup");
    b.receive_copy(&a).unwrap();
    a.stored = backup;
    a.issued = issued;
    // Any context that contains the lost write reveals the loss, a client's as well as a replica's.
    // Once the replica has written, it can no longer detect it: so a restore must always take a new
    // incarnation.
    let detected = amnesia::detect(a.me, a.issued, a.context().as_ref(), &b.context().unwrap());
    assert_eq!(detected, Err(Amnesia::NeverIssued { dot: Dot::new(Actor(1), 2), issued: 1 }));
    a.put_value(b"new");
    let unguarded = merge_values(&[&a, &b]);
    assert_eq!(unguarded.len(), 2, "without detection one dot has two values");

    assert_eq!(write_as_new_actor(&b).len(), 3);
}

/// Two replicas have the same actor. The first to receive a write of the other must stop.
#[test]
fn duplicate_actor_is_detected_on_receive() {
    let mut one = Replica::new(1);
    let mut two = Replica::new(1);
    one.put_value(b"first");
    two.put_value(b"other first");
    two.put_value(b"other second");
    let unguarded = merge_values(&[&one, &two]);
    assert!(unguarded.len() < 3, "without detection a write is lost");
    assert!(matches!(one.receive_copy(&two), Err(Amnesia::NeverIssued { .. })));

    let mut new_actor = Replica::new(11);
    new_actor.merge_copy(&one);
    new_actor.receive_copy(&two).unwrap();
    new_actor.put_value(b"third");
    assert!(merge_values(&[&new_actor, &two]).contains(&b"third".to_vec()));
}

/// A fallback replica handed its object off, deleted it, and serves as fallback again. Its second
/// write must not claim to have seen its first.
#[test]
fn fallback_needs_a_new_actor_after_handoff() {
    let mut replica = Replica::new(1);
    let mut fallback = Replica::new(9);
    fallback.put_value(b"hinted");
    replica.receive_copy(&fallback).unwrap();
    fallback.stored = None;
    let mut new_actor = Replica::new(10);
    fallback.put_value(b"hinted again");
    let unguarded = merge_values(&[&replica, &fallback]);
    assert_eq!(unguarded.len(), 1, "under the same actor the first write is lost");
    new_actor.put_value(b"hinted again");
    assert_eq!(merge_values(&[&replica, &new_actor]).len(), 2);
}
