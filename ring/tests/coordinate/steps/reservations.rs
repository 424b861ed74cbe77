//! When an extension first needs a reservation, and how a write carries one on.

use coronet_ring::NodeId;
use coronet_ring::causality::reservation::RESERVED;
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::coordinate::put::PutCoordinator;
use coronet_ring::quorum::{Peer, QuorumMode, QuorumSize, ReplicaSet};
use coronet_ring::rpc::{AppliedWrite, Call, Reply};

use super::*;
use crate::coordinate::world::build_put_request;

impl Replica {
    /// Returns the result of a touch with this lifetime.
    fn extend(&mut self, seconds: u64, if_unchanged: bool) -> i64 {
        let context = Some(&self.object().context());
        let expiry = Some(Expiry(self.clock / 1000 + seconds * 1000));
        let change = Change {
            context,
            ..Change::default().with_expiry(expiry).with_if_unchanged(if_unchanged)
        };
        let mut object = Vec::new();
        let applied =
            touch::apply(self.stored.as_deref(), &change, self.last_dot, self.clock, &mut object);
        self.stored = Some(object);
        applied.unwrap().result.unwrap()
    }

    fn find_value_expiry(&self) -> Expiry {
        self.object().values().next().unwrap().expiry
    }
}

#[test]
fn sliding_expiry_takes_four_reservations_per_lifetime_and_never_exceeds_the_last() {
    let [mut issuer, mut other, _] = start_replicas();
    let expiry = Some(Expiry(NOW / 1000 + 101_000));
    issuer.write(&build_blind(&[1; 16]).with_expiry(expiry), None).unwrap();
    assert_eq!(issuer.extend(100, true), 1, "a shorter lifetime needs none");
    let mut reservations = 0;
    for _ in 0..100 {
        issuer.clock += 1_000_000;
        let before = issuer.find_value_expiry();
        if issuer.extend(100, true) == RESERVED {
            assert_eq!(issuer.find_value_expiry(), before);
            assert_eq!(issuer.extend(100, true), RESERVED, "it may have no quorum");
            reservations += 1;
            other.merge(&issuer);
            assert_eq!(issuer.extend(100, false), 1);
        }
        assert_eq!(issuer.find_value_expiry(), Expiry(issuer.clock / 1000 + 100_000));
        assert!(issuer.find_value_expiry() <= other.object().expiry());
    }
    assert_eq!(reservations, 4);
}

/// Node 1 has applied a write. Returns a function that takes the responses of the others.
fn coordinate(
    issuer: &Replica,
    context: Vec<u8>,
    hlc: Hlc,
) -> impl FnMut(u128, Reply) -> Vec<Effect> {
    let replicas = (1..=3).map(|id| Peer { node: NodeId(id), rack: 0, alive: true }).collect();
    let replicas = ReplicaSet { replicas, ..ReplicaSet::default() };
    let request = build_put_request(b"value", QuorumSize::Quorum, QuorumMode::Strict);
    let mut put = PutCoordinator::start(request, &replicas, 0, &mut Vec::new());
    let mut respond = move |from, response| {
        let mut effects = Vec::new();
        put.on_response(NodeId(from), response, 0, &mut effects);
        effects
    };
    let write = AppliedWrite::new(issuer.bytes().to_vec(), None, &context, hlc, 1);
    respond(1, Reply::Applied { write, is_stored: true });
    respond
}

#[test]
fn replaced_value_fails_a_reservation_but_no_repeated_mutation_with_the_same_result() {
    let [mut issuer, mut other, _] = start_replicas();
    issuer.put(1);
    other.merge(&issuer);
    other.put(2);
    let is_refused = [Hlc(0), Hlc(1)].map(|hlc| {
        let mut respond = coordinate(&issuer, RESERVED.to_le_bytes().to_vec(), hlc);
        let effects = respond(2, Reply::Report(other.bytes().to_vec()));
        matches!(effects[..], [Effect::Reply(RequestOutcome::Failed(_))])
    });
    assert_eq!(is_refused, [true, false]);
}

#[test]
fn write_with_a_context_replies_once_w_replicas_have_the_reservation_that_it_has_met() {
    let [mut issuer, mut other, _] = start_replicas();
    let expiry = Some(Expiry(NOW / 1000 + 1000));
    issuer.write(&build_blind(&[1; 16]).with_expiry(expiry), None).unwrap();
    other.merge(&issuer);
    assert_eq!(other.extend(100, true), RESERVED);
    issuer.write(&build_blind(&[2; 16]).with_expiry(expiry), None).unwrap();
    other.merge(&issuer);

    let mut respond = coordinate(&issuer, Vec::new(), Hlc(1));
    respond(2, Reply::Report(other.bytes().to_vec()));
    let is_spread = |effect: &Effect| matches!(effect, Effect::Send { request: Call::Merge { object, .. }, .. } if object == other.bytes());
    assert_eq!(Vec::from_iter(respond(2, Reply::Stored).iter().map(is_spread)), [true; 3]);
    // The first response of node 3 is for the object without the reservation.
    assert_eq!([2, 3].map(|from| respond(from, Reply::Stored).len()), [0, 0]);
    let last = respond(3, Reply::Stored);
    assert!(matches!(last[0], Effect::Reply(RequestOutcome::Written { .. })));
}
