//! A client replaces a blind write that it has read before the second step.

use super::*;

const TOKENS: [Option<&Token>; 2] = [None, Some(&[2; 16])];

#[test]
fn second_step_spares_the_replacement_of_its_write_with_any_clock() {
    for (token, skew) in TOKENS.into_iter().flat_map(|token| [(token, 0), (token, 1_000_000)]) {
        let [mut issuer, mut other, mut third] = start_replicas();
        other.clock += skew;
        other.put(1);
        let (first, between) = issuer.start_blind(token);
        third.replace(&between, 3);
        other.merge(&third);
        other.merge(&between);
        issuer.take_second_step(first, [&between, &other]);
        for conflicts in [Conflicts::Siblings, Conflicts::LastWriteWins] {
            assert_eq!(issuer.read(conflicts), [3]);
        }
    }
}

#[test]
fn replacement_hides_a_twin_that_its_replica_never_had() {
    for (token, last) in TOKENS.into_iter().flat_map(|token| [(token, 3), (token, 50)]) {
        let [mut issuer, mut other, mut third] = start_replicas();
        other.put(1);
        let (first, between) = issuer.start_blind(token);
        other.merge(&between);
        issuer.take_second_step(first, [&between, &other]);
        third.replace(&between, 3);
        (4..=last).for_each(|value| third.put(value));
        third.merge(&issuer);
        issuer.merge(&third);
        assert_eq!(issuer.read(Conflicts::Siblings), [last]);
        assert_eq!(issuer.bytes(), third.bytes());
    }
}

#[test]
fn context_from_before_a_blind_write_hides_none_of_its_dots() {
    for token in TOKENS {
        let [mut issuer, mut other, _] = start_replicas();
        issuer.put(9);
        let before = issuer.clone();
        other.put(1);
        let (first, between) = issuer.start_blind(token);
        other.merge(&between);
        issuer.take_second_step(first, [&between, &other]);
        issuer.replace(&before, 3);
        other.merge(&issuer);
        assert_eq!(other.read(Conflicts::Siblings), [2, 3]);
        assert!(other.object().siblings().all(|sibling| !sibling.repeated));
    }
}

#[test]
fn ancestors_have_fixed_bytes() {
    let [mut a, mut b, _] = start_replicas();
    b.put(1);
    b.replace(&b.clone(), 2);
    assert!(b.bytes().ends_with(&[7, 4, 0, 0, 0, 0, 0, 0, 0]));
    a.put(3);
    a.merge(&b);
    let entry = [2, 2].map(u64::to_le_bytes);
    assert!(a.bytes().ends_with(&[&[7, 20, 0, 0, 0, 1, 0, 1, 0], entry.as_flattened()].concat()));
    let mut truncated = a.bytes().to_vec();
    truncated[a.bytes().len() - 18] = 2;
    assert!(ObjectRef::decode(&truncated).is_err());
}
