//! Pinned tokens stay for as long as their writes can be repeated, and no longer.

use super::*;

const SECOND: u64 = 1_000_000;
const HOUR: u64 = 3600 * SECOND;

impl Replica {
    /// Returns whether the token is known.
    fn write_given(&mut self, token: u128) -> Result<bool, ChangeError> {
        let applied = self.write(&build_blind(&token.to_le_bytes()), Some(Repetition::GivenToken));
        applied.map(|it| it.is_retry)
    }

    fn restart_at(&mut self, clock: u64) {
        (self.clock, self.started_at) = (clock, clock);
    }
}

#[test]
fn given_tokens_beyond_the_limit_are_refused_until_the_oldest_may_be_forgotten() {
    let [mut full, ..] = start_replicas();
    (0..=4096).for_each(|n| assert_eq!(full.write_given(n), Ok(false)));
    let mut stepped = full.clone();
    stepped.restart_at(NOW + HOUR);
    for mut a in [full, stepped] {
        assert_eq!([a.write_given(0), a.write_given(1)], [Err(ChangeError::TooOld), Ok(true)]);
        a.clock += 71 * SECOND;
        assert_eq!([a.write_given(5000), a.write_given(2)], [Ok(false), Ok(true)]);
        for n in 5001..5010 {
            a.clock += 10 * SECOND;
            assert_eq!(a.write_given(n), Ok(false));
        }
        assert!(a.bytes().len() < 460, "{}", a.bytes().len());
    }
}

/// One write per second, through replicas that merge at random and restart with any clock.
#[test]
fn tokens_of_the_last_minute_stay_and_older_ones_go_with_any_clocks() {
    for seed in 1..=5 {
        let (mut rng, mut replicas) = (Rng(seed), start_replicas());
        for n in 0..1500_u128 {
            replicas.iter_mut().for_each(|it| it.clock += SECOND);
            let [at, from] = [(); 2].map(|()| rng.draw_below(3));
            if rng.draw_below(20) == 0 && n < 500 {
                replicas[at].restart_at(NOW + rng.draw_below(100 * HOUR as usize) as u64);
            }
            let other = replicas[from].clone();
            replicas[at].merge(&other);
            assert_eq!(replicas[at].write_given(n), Ok(false));
            let mut all = replicas[0].clone();
            replicas.iter().for_each(|copy| all.merge(copy));
            let known = all.object().superseded();
            let is_known = |n: u128| known.find(&n.to_le_bytes()).is_some();
            assert!((n.saturating_sub(60)..=n).all(is_known), "seed {seed}, write {n}");
            assert!(n < 800 || !is_known(n - 200), "seed {seed}, write {n}");
        }
    }
}

#[test]
fn restarts_leave_no_old_tokens_behind() {
    let [mut a, ..] = start_replicas();
    for n in 0..1000 {
        a.clock += SECOND;
        if n % 30 == 0 {
            a.restart_at(a.clock);
        }
        assert_eq!(a.write_given(n), Ok(false));
    }
    let known = a.object().superseded();
    assert!((0..890_u128).all(|n| known.find(&n.to_le_bytes()).is_none()));
}

#[test]
fn token_without_a_reading_is_known_and_a_malformed_reading_is_refused() {
    let [mut a, ..] = start_replicas();
    (0..20).for_each(|n| assert_eq!(a.write_given(n), Ok(false)));
    let bytes = a.stored.as_mut().unwrap();
    let last_reading = bytes.len() - 6;
    bytes[last_reading] = 1;
    assert!(ObjectRef::decode(bytes).is_err());
    bytes.truncate(bytes.len() - (5 + 10 + 20 * 6));
    bytes[1] -= 1; // the number of extensions
    a.clock += HOUR;
    assert_eq!([a.write_given(20), a.write_given(0)], [Ok(false), Ok(true)]);
}

#[test]
fn replica_has_the_bytes_of_an_issuer_that_has_adopted_old_tokens() {
    let [mut issuer, mut other, _] = start_replicas();
    for n in 0..40 {
        issuer.clock += HOUR;
        if n % 7 == 0 {
            issuer.restart_at(issuer.clock);
        }
        assert_eq!(issuer.write_given(n), Ok(false));
        other.merge(&issuer);
        assert_eq!(other.bytes(), issuer.bytes(), "write {n}");
    }
}

#[test]
fn failover_with_a_short_time_to_live_expires_with_its_first_attempt() {
    let attempt = Some(Attempt { first: NOW - SECOND / 2, now: NOW, stable_point: 0 });
    for (value, millis, left) in
        [(Some(&b"v"[..]), 600, 100), (Some(b"v"), 900, 900), (None, 600, 600)]
    {
        let [mut a, ..] = start_replicas();
        let ttl = Some(std::time::Duration::from_millis(millis));
        let change = Change { value, ttl, attempt, ..build_blind(&[1; 16]) };
        a.write(&Repetition::Failover.limit_lifetime(&change), Some(Repetition::Failover)).unwrap();
        assert_eq!(a.object().find_only_sibling().unwrap().expiry, Expiry(NOW / 1000 + left));
    }
}
