//! Sessions between two replicas whose copies have diverged.

use std::collections::{BTreeMap, VecDeque};

use coronet_ring::anti_entropy::session::{
    Pull, Session, SessionEffect, SessionReport, SessionResponse, SessionScope,
};
use coronet_ring::anti_entropy::throttle::Throttle;
use coronet_ring::bytes::Reader;
use coronet_ring::causality::update::{Change, apply};
use coronet_ring::leaves::{
    LEAVES, LeafSet, LeafSums, compute_contribution, compute_digest, leaf_of, sum_leaves,
};
use coronet_ring::rpc::listing::{KeyDigest, KeyObject, LeafKeysPage};
use coronet_ring::rpc::repair_log::LogPosition;
use coronet_ring::rpc::sums::{LogPage, SumsRequest, SumsSnapshot};
use coronet_ring::rpc::{Call, ReplicaError, Reply};
use coronet_ring::{Actor, Dot, Hlc, NodeId, key_hash, merge};
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

const ME: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
const SCOPE: SessionScope = SessionScope { me: ME, peer: PEER, leaves: LeafSet::ALL };
/// Small, so that a listing of 20 keys spans several pages.
const KEYS_PER_PAGE: usize = 5;
const SECOND: u64 = 1_000_000;

#[derive(Default, Clone)]
struct Replica {
    /// Reads of single keys.
    reads: usize,
    objects: BTreeMap<Vec<u8>, Vec<u8>>,
    last_counter: u64,
    /// Reads of these keys fail.
    damaged: Vec<Vec<u8>>,
    listings: usize,
    /// What the sum of leaf 0 has beyond its keys.
    residue: u64,
    /// A key that the replica writes during its next listing.
    written_on_listing: Option<Vec<u8>>,
    /// The `read_bytes` that each page reports.
    read_bytes: u64,
    /// Ingested objects, until the last page commits them.
    uncommitted: Vec<KeyObject>,
}

impl Replica {
    fn write_key(&mut self, actor: NodeId, key: &[u8], value: Option<&[u8]>) {
        let stored = self.objects.get(key).map(Vec::as_slice);
        let last = Dot { actor: Actor(actor.0 as u64), counter: self.last_counter };
        self.last_counter += 1;
        let change = Change { value, ..Change::default() };
        let mut object = Vec::new();
        apply(stored, &change, last, Hlc(self.last_counter), &mut object).unwrap();
        self.objects.insert(key.to_vec(), object);
    }

    fn merge_object(&mut self, key: &[u8], object: &[u8]) {
        let mut merged = Vec::new();
        merge(self.objects.get(key).map(Vec::as_slice), object, &mut merged).unwrap();
        if !merged.is_empty() {
            self.objects.insert(key.to_vec(), merged);
        }
    }

    /// Returns every second object for a merge.
    fn ingest_objects(&mut self, objects: Vec<KeyObject>, is_last: bool) -> Vec<KeyObject> {
        let (taken, rest): (Vec<_>, _) =
            objects.into_iter().partition(|sent| key_hash(&sent.key).is_multiple_of(2));
        self.uncommitted.extend(taken);
        if is_last {
            for KeyObject { key, object } in std::mem::take(&mut self.uncommitted) {
                self.merge_object(&key, &object);
            }
        }
        rest
    }

    fn compute_sums(&self) -> LeafSums {
        let mut sums = [0_u64; LEAVES];
        sums[0] = self.residue;
        for (key, object) in &self.objects {
            let hash = key_hash(key);
            let sum = &mut sums[usize::from(leaf_of(hash))];
            *sum = sum.wrapping_add(compute_contribution(hash, Some(object)));
        }
        sums
    }

    fn handle_request(&mut self, key: &[u8], request: Call) -> Reply {
        match request {
            Call::Sums(SumsRequest::Compare { known_total }) => {
                let sums = self.compute_sums();
                let is_known = known_total == Some(sum_leaves(&sums));
                Reply::LeafSums((!is_known).then(|| Box::new(sums)))
            }
            Call::Sums(SumsRequest::Snapshot { leaves, .. }) => {
                build_snapshot(self.compute_sums(), leaves)
            }
            Call::Sums(SumsRequest::Residue { leaves }) => build_snapshot(
                Replica { residue: self.residue, ..Replica::default() }.compute_sums(),
                leaves,
            ),
            // Without a log, the keys of a leaf are listed.
            Call::Sums(SumsRequest::ReadLog { .. }) => Reply::LogPage(LogPage::default()),
            Call::Sums(SumsRequest::Align { deltas, .. }) => {
                assert_eq!(deltas[1..], [0; LEAVES - 1]);
                self.residue = self.residue.wrapping_add(deltas[0]);
                Reply::Stored
            }
            Call::ListLeaves { leaves, after, known, .. } => {
                self.listings += 1;
                if let Some(key) = self.written_on_listing.take() {
                    self.write_key(ME, &key, Some(b"v"));
                }
                let remaining = self.objects.keys().filter(|key| Some(*key) > after.as_ref());
                let until = known.as_ref().and_then(|known| known.until.clone());
                let remaining =
                    remaining.filter(|key| until.as_ref().is_none_or(|end| *key <= end));
                let covered: Vec<_> = remaining.take(KEYS_PER_PAGE).collect();
                let entries = covered.iter().filter(|key| leaves.contains(leaf_of(key_hash(key))));
                let entries = entries.filter(|key| !self.damaged.contains(key));
                let entries = entries.map(|key| KeyDigest {
                    key: key.to_vec(),
                    digest: compute_digest(key_hash(key), &self.objects[*key], 0),
                    bytes: 1,
                });
                let (lacking, entries): (Vec<_>, _) =
                    entries.filter(|entry| entry.digest != 0).partition(|entry| {
                        known
                            .as_ref()
                            .is_some_and(|known| !known.hashes.contains(&key_hash(&entry.key)))
                    });
                let objects = lacking.into_iter().map(|KeyDigest { key, .. }| KeyObject {
                    object: self.objects[&key].clone(),
                    key,
                });
                let next =
                    (covered.len() == KEYS_PER_PAGE).then(|| covered[KEYS_PER_PAGE - 1].clone());
                Reply::Page(LeafKeysPage {
                    entries,
                    objects: objects.collect(),
                    next: next.or(until),
                    read_bytes: self.read_bytes,
                })
            }
            _ if self.damaged.iter().any(|damaged| damaged == key) => {
                Reply::Refused(ReplicaError::Corrupt)
            }
            Call::Fetch | Call::Read { .. } => {
                self.reads += 1;
                Reply::Copy(self.objects.get(key).cloned())
            }
            Call::Merge { object, .. } => {
                self.merge_object(key, &object);
                Reply::Stored
            }
            request => panic!("unexpected {request:?}"),
        }
    }
}

fn build_snapshot(mut sums: LeafSums, leaves: LeafSet) -> Reply {
    leaves.retain(&mut sums);
    let head = LogPosition::read(&mut Reader::new(&[0; 32])).unwrap();
    Reply::Snapshot(SumsSnapshot { sums: Box::new(sums), head, stamp: 0 })
}

fn find_key_in_leaf(leaf: u8) -> Vec<u8> {
    let keys = (0..u32::MAX).map(|n| n.to_le_bytes().to_vec());
    keys.into_iter().find(|key| leaf_of(key_hash(key)) == leaf).unwrap()
}

/// Runs a session to its end. `during_pause` happens once, when no request is in flight.
fn sync_replicas(
    replicas: &mut [Replica; 2],
    is_full: bool,
    during_pause: impl FnOnce(&mut [Replica; 2]),
) -> SessionReport {
    let mut effects = Vec::new();
    let session = match is_full {
        true => Session::start_full(SCOPE),
        false => Session::start(SCOPE, true, &mut effects),
    };
    run_session(session, effects, replicas, during_pause)
}

fn run_session(
    mut session: Session,
    mut effects: Vec<SessionEffect>,
    replicas: &mut [Replica; 2],
    during_pause: impl FnOnce(&mut [Replica; 2]),
) -> SessionReport {
    let mut throttle = Throttle::new(u64::MAX);
    let mut now = 0;
    let mut queue = VecDeque::new();
    let mut pause = Some(during_pause);
    loop {
        queue.extend(effects.drain(..));
        match queue.pop_front() {
            Some(SessionEffect::Done(report)) => return report,
            Some(SessionEffect::Send { to, key, request }) => {
                let body = replicas[usize::from(to == PEER)].handle_request(&key, request);
                let response = SessionResponse { from: to, key: &key, body };
                session.on_response(response, now, &mut throttle, &mut effects);
            }
            Some(SessionEffect::Ingest { objects, is_last }) => {
                let rest = replicas[0].ingest_objects(objects, is_last);
                session.on_ingested(rest, now, &mut throttle, &mut effects);
            }
            None => {
                if let Some(act) = pause.take() {
                    act(replicas);
                }
                now += SECOND;
                assert!(now < 100 * SECOND, "the session does not end");
                session.tick(now, &mut throttle, &mut effects);
            }
        }
    }
}

proptest! {
    /// Each generated write reaches one replica or both.
    #[test]
    fn session_makes_replicas_equal(
        writes in vec((0..30_u8, any::<bool>(), proptest::option::of(any::<bool>())), 0..60),
        is_full: bool,
    ) {
        let mut replicas = <[Replica; 2]>::default();
        for (key, is_delete, only) in writes {
            let value = (!is_delete).then_some(&b"v"[..]);
            let at = usize::from(only.unwrap_or(false));
            replicas[at].write_key([ME, PEER][at], &[key], value);
            if only.is_none() {
                let object = replicas[at].objects[&vec![key]].clone();
                replicas[1 - at].merge_object(&[key], &object);
            }
        }
        let report = sync_replicas(&mut replicas, is_full, |_| {});
        prop_assert!(report.is_equal());
        prop_assert_eq!(replicas[0].compute_sums(), replicas[1].compute_sums());
        let again = sync_replicas(&mut replicas, false, |_| {});
        prop_assert_eq!(again, SessionReport::default(), "a second session finds nothing");
    }

    #[test]
    fn pull_reads_only_the_keys_that_both_replicas_have(
        ours in btree_set(0..60_u8, 0..40),
        theirs in btree_set(0..60_u8, 0..40),
    ) {
        let mut replicas = <[Replica; 2]>::default();
        ours.iter().for_each(|key| replicas[0].write_key(ME, &[*key], Some(b"v")));
        theirs.iter().for_each(|key| replicas[1].write_key(PEER, &[*key], Some(b"w")));
        let mut expected = replicas[0].clone();
        replicas[1].objects.iter().for_each(|(key, object)| expected.merge_object(key, object));
        let session = Session::start_pull(SCOPE, Pull::Transfer);
        let report = run_session(session, Vec::new(), &mut replicas, |_| {});
        prop_assert_eq!(report.keys_repaired, theirs.len() as u64);
        prop_assert_eq!(&replicas[0].objects, &expected.objects);
        prop_assert_eq!(replicas[1].reads, ours.intersection(&theirs).count());
    }
}

#[test]
fn new_replica_gets_tombstones() {
    let mut replicas = <[Replica; 2]>::default();
    replicas[1].write_key(PEER, b"k", Some(b"v"));
    replicas[1].write_key(PEER, b"k", None);
    assert!(sync_replicas(&mut replicas, true, |_| {}).is_equal());
    assert_eq!(replicas[0].objects, replicas[1].objects);
}

#[test]
fn pull_writes_nothing_to_its_source() {
    let mut replicas = <[Replica; 2]>::default();
    replicas[0].write_key(ME, b"ours", Some(b"v"));
    replicas[0].write_key(ME, b"both", Some(b"v"));
    replicas[1].write_key(PEER, b"both", Some(b"w"));
    replicas[1].write_key(PEER, b"theirs", Some(b"w"));
    let source = replicas[1].objects.clone();
    let report =
        run_session(Session::start_pull(SCOPE, Pull::Transfer), Vec::new(), &mut replicas, |_| {});
    assert_eq!(report.keys_repaired, 2);
    assert_eq!(replicas[1].objects, source);
}

#[test]
fn session_repairs_only_the_leaves_of_its_scope() {
    let scope = SessionScope { leaves: LeafSet::from_range(0..=127), ..SCOPE };
    for is_full in [false, true] {
        let mut replicas = <[Replica; 2]>::default();
        replicas[1].write_key(PEER, &find_key_in_leaf(127), Some(b"v"));
        replicas[1].write_key(PEER, &find_key_in_leaf(128), Some(b"v"));
        let mut effects = Vec::new();
        let session = match is_full {
            true => Session::start_full(scope),
            false => Session::start(scope, true, &mut effects),
        };
        assert!(run_session(session, effects, &mut replicas, |_| {}).is_equal());
        assert_eq!(Vec::from_iter(replicas[0].objects.keys()), [&find_key_in_leaf(127)]);
    }
}

#[test]
fn write_in_flight_is_not_repaired() {
    let mut replicas = <[Replica; 2]>::default();
    replicas[0].write_key(ME, b"k", Some(b"v"));
    let arrive = |replicas: &mut [Replica; 2]| {
        let object = replicas[0].objects[&b"k"[..]].clone();
        replicas[1].merge_object(b"k", &object);
        replicas[1].write_key(PEER, b"another leaf", Some(b"v"));
    };
    let report = sync_replicas(&mut replicas, false, arrive);
    assert_eq!(report, SessionReport::default());
    assert_eq!((replicas[0].listings, replicas[1].listings), (0, 0));
}

#[test]
fn wrong_sums_are_corrected() {
    let mut replicas = <[Replica; 2]>::default();
    replicas.iter_mut().for_each(|replica| replica.write_key(ME, b"k", Some(b"v")));
    replicas[1].residue = 5;
    let report = sync_replicas(&mut replicas, false, |_| {});
    assert_eq!((report.leaves, report.keys_repaired, report.is_equal()), (1, 0, true));
    assert_eq!(replicas[1].residue, replicas[0].residue);
}

#[test]
fn wrong_sums_are_corrected_while_the_leaf_is_written() {
    let mut replicas = <[Replica; 2]>::default();
    replicas[1].residue = 5;
    replicas[0].written_on_listing = Some(find_key_in_leaf(0));
    let report = sync_replicas(&mut replicas, false, |_| {});
    assert_eq!((report.leaves, report.keys_repaired, report.is_equal()), (1, 1, true));
    assert_eq!(replicas[1].residue, replicas[0].residue);
}

#[test]
fn written_leaves_are_listed_only_on_demand() {
    for is_listed in [false, true] {
        let mut replicas = <[Replica; 2]>::default();
        replicas[0].write_key(ME, b"hot", Some(b"1"));
        let mut effects = Vec::new();
        let session = Session::start(SCOPE, is_listed, &mut effects);
        let write_again =
            |replicas: &mut [Replica; 2]| replicas[0].write_key(ME, b"hot", Some(b"2"));
        let report = run_session(session, effects, &mut replicas, write_again);
        assert_eq!((report.leaves, report.keys_repaired), (is_listed.into(), is_listed.into()));
        assert_eq!(report.is_equal(), is_listed, "not known to be equal");
    }
}

#[test]
fn wrong_size_of_a_page_does_not_close_the_throttle_for_long() {
    let mut replicas = <[Replica; 2]>::default();
    replicas[1].read_bytes = u64::MAX;
    (0..20).for_each(|key| replicas[0].write_key(ME, &[key], Some(b"v")));
    let report = sync_replicas(&mut replicas, false, |_| {});
    assert_eq!(report.keys_repaired, 20);
    assert!(report.bytes < 1 << 30, "{report:?}");
}

#[test]
fn damaged_key_does_not_block_the_repair_of_others() {
    let mut replicas = <[Replica; 2]>::default();
    (0..20).for_each(|key| replicas[0].write_key(ME, &[key], Some(b"v")));
    replicas[1].write_key(PEER, &[7], Some(b"v"));
    replicas[0].damaged.push(vec![7]);
    let report = sync_replicas(&mut replicas, false, |_| {});
    assert_eq!((report.keys_repaired, report.keys_failed), (19, 1));
    assert!(!report.is_equal());
    assert_eq!(replicas[1].objects.len(), 20);
}

#[test]
fn lost_node_aborts_the_session_once() {
    let mut effects = Vec::new();
    let mut throttle = Throttle::new(1);
    let mut session = Session::start(SCOPE, false, &mut effects);
    effects.clear();
    session.on_no_response(b"", 0, &mut throttle, &mut effects);
    session.abort(&mut effects);
    let report = SessionReport { is_aborted: true, ..SessionReport::default() };
    assert_eq!(effects, [SessionEffect::Done(report)]);
}

#[test]
fn repair_waits_for_the_throttle() {
    let mut effects = Vec::new();
    let mut throttle = Throttle::new(1);
    throttle.spend(5, 0);
    let mut session = Session::start_full(SCOPE);
    session.tick(4 * SECOND, &mut throttle, &mut effects);
    assert!(effects.is_empty());
    session.tick(5 * SECOND, &mut throttle, &mut effects);
    assert_eq!(effects.len(), 2, "one page of each replica: {effects:?}");
}

#[test]
fn aborted_pull_ends_its_ingestion() {
    let mut source = Replica::default();
    (0..20).for_each(|key| source.write_key(PEER, &[key], Some(b"v")));
    let mut replicas = [Replica::default(), source];
    let mut session = Session::start_pull(SCOPE, Pull::Transfer);
    let mut throttle = Throttle::new(u64::MAX);
    let mut effects = Vec::new();
    session.tick(0, &mut throttle, &mut effects);
    while let SessionEffect::Send { to, key, request } = effects.remove(0) {
        let body = replicas[usize::from(to == PEER)].handle_request(&key, request);
        let response = SessionResponse { from: to, key: &key, body };
        session.on_response(response, 0, &mut throttle, &mut effects);
    }
    assert_eq!(effects, [], "the next page waits for the ingestion of the first");
    session.abort(&mut effects);
    assert_eq!(effects[0], SessionEffect::Ingest { objects: Vec::new(), is_last: true });
    assert!(matches!(effects[1..], [SessionEffect::Done(report)] if report.is_aborted));
}
