//! Retries whose first attempt has left no sibling.

use std::time::Duration;

use super::*;

#[test]
fn retry_is_refused_once_its_token_may_have_expired() {
    let attempt = Some(Attempt { first: NOW - 1_000_000, now: NOW, stable_point: 0 });
    let put = Change { attempt, ..build_blind(&[1; 16]) };
    for (millis, is_refused) in [(800, true), (5000, false)] {
        let ttl = Some(Duration::from_millis(millis));
        for (change, repetition) in [
            (Change { ttl, ..put }, Repetition::Retry),
            (Change { ttl, ..put }, Repetition::Failover),
            (Change { ttl, value: None, ..put }, Repetition::Retry),
            (put.with_expiry(Some(Expiry(NOW / 1000 + millis))), Repetition::Retry),
        ] {
            let [mut empty, mut first, _] = start_replicas();
            let refusal = empty.write(&change, Some(repetition)).err();
            assert_eq!(refusal, is_refused.then_some(ChangeError::TooOld), "{change:?}");
            first.write(&change, None).unwrap();
            assert!(first.write(&change, Some(repetition)).unwrap().is_retry);
        }
    }
}

#[test]
fn superseded_attempt_is_not_acknowledged_beside_an_earlier_write() {
    let put = build_blind(&[2; 16]);
    for change in [put, Change { value: None, ..put }] {
        for (is_earlier, has_ancestors) in [(true, false), (true, true), (false, false)] {
            let [mut other, mut lagging, _] = start_replicas();
            other.clock = if is_earlier { NOW - 100 } else { NOW + 100 };
            other.put(1);
            if has_ancestors {
                let context = Some(&other.object().context());
                other.write(&Change { context, ..build_blind(&[4; 16]) }, None).unwrap();
            }
            lagging.write(&change, None).unwrap();
            lagging.put(3);
            other.merge(&lagging);
            let applied = other.write(&change, Some(Repetition::Retry)).unwrap();
            let first = FirstStep::describe(&change, &applied).unwrap();
            let step = SecondStep::new(first, &[other.bytes()], NOW).unwrap();
            let refusal = step.apply(other.bytes(), other.last_dot, &mut Vec::new()).err();
            assert_eq!(refusal, is_earlier.then_some(ChangeError::TooOld));
        }
    }
}
