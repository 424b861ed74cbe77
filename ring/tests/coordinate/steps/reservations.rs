//! When an extension first needs a reservation.

use super::*;

impl Replica {
    /// Returns the result of a touch with this lifetime.
    fn extend(&mut self, seconds: u64, if_unchanged: bool) -> i64 {
        let context = Some(&self.object().context());
        let expiry = Some(Expiry(self.clock / 1000 + seconds * 1000));
        let change = Change { context, expiry, if_unchanged, ..Change::default() };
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
    issuer.write(&Change { expiry, ..build_blind(&[1; 16]) }, None).unwrap();
    assert_eq!(issuer.extend(100, true), 1, "a shorter lifetime needs none");
    let mut reservations = 0;
    for _ in 0..100 {
        issuer.clock += 1_000_000;
        let before = issuer.find_value_expiry();
        if issuer.extend(100, true) == touch::RESERVED {
            assert_eq!(issuer.find_value_expiry(), before);
            assert_eq!(issuer.extend(100, true), touch::RESERVED, "it may have no quorum");
            reservations += 1;
            other.merge(&issuer);
            assert_eq!(issuer.extend(100, false), 1);
        }
        assert_eq!(issuer.find_value_expiry(), Expiry(issuer.clock / 1000 + 100_000));
        assert!(issuer.find_value_expiry() <= other.object().expiry());
    }
    assert_eq!(reservations, 4);
}
