//! Histories in which a write arrives more than once, or long after its client has sent it. None
//! may undo what others have written since.

use std::time::Duration;

use coronet_probe::{AVAILABLE, Bug, Watch};

use super::context::CausalContext;
use super::dot::Dot;
use super::expiry::Expiry;
use super::hlc::Hlc;
use super::merge::merge_all;
use super::object::{ObjectRef, Token};
use super::repetition::Repetition;
use super::resolve::{Conflicts, select_visible};
use super::superseded::{MAX_TOKENS, TOKEN_AGE_MICROS};
use super::tests::encode_object;
use super::token_clock::TokenClock;
use super::update::{AppliedChange, Attempt, Change, ChangeError, apply};
use crate::ids::Actor;

const SECOND: u64 = 1_000_000;
const OLD_TOKEN: Token = [1; 16];

/// One replica's copy of the key.
#[derive(Clone)]
struct Replica {
    me: Actor,
    stored: Option<Vec<u8>>,
}

impl Replica {
    fn new(me: u64) -> Self {
        Replica { me: Actor(me), stored: None }
    }

    /// Applies `change` at second `at`.
    fn try_write(&mut self, at: u64, change: &Change<'_>) -> Result<AppliedChange, ChangeError> {
        let last_dot = Dot { actor: self.me, counter: 0 };
        let mut bytes = Vec::new();
        let now = Hlc::from_micros(at * SECOND);
        let applied = apply(self.stored.as_deref(), change, last_dot, now, &mut bytes)?;
        self.stored = Some(bytes);
        Ok(applied)
    }

    fn apply_write(&mut self, at: u64, change: &Change<'_>) -> AppliedChange {
        self.try_write(at, change).unwrap()
    }

    fn receive_copy(&mut self, other: &Replica) {
        let copies = [&self.stored, &other.stored].into_iter().flatten().map(Vec::as_slice);
        self.stored = merge_all(copies).unwrap();
    }

    fn object(&self) -> ObjectRef<'_> {
        ObjectRef::decode(self.stored.as_deref().unwrap()).unwrap()
    }

    fn context(&self) -> CausalContext {
        self.object().context()
    }

    fn values(&self) -> Vec<&[u8]> {
        self.object().values().map(|sibling| sibling.value).collect()
    }
}

fn build_attempt(first: u64, now: u64) -> Option<Attempt> {
    Some(Attempt { first: first * SECOND, now: now * SECOND, stable_point: 0 })
}

/// The repeated write, first sent at second 10 and arriving at second `at`.
fn build_old_write(at: u64) -> Change<'static> {
    let value = Some(&b"old"[..]);
    let token = Some(&OLD_TOKEN);
    Change { value, token, attempt: build_attempt(10, at), ..Change::default().with_replace(true) }
}

/// Writes with which another client replaces or deletes the value at `at`, seen or unseen.
fn build_later_writes(seen: &CausalContext, at: u64) -> [Change<'_>; 4] {
    let value = Some(&b"new"[..]);
    let attempt = build_attempt(at, at);
    let delete = Change { token: Some(&[2; 16]), attempt, ..Change::default() };
    [
        Change { context: Some(seen), ..delete },
        delete,
        Change { context: Some(seen), value, ..delete },
        Change { value, ..delete.with_replace(true) },
    ]
}

#[test]
fn write_from_before_the_stable_point_is_refused() {
    // The last stable point is in the future, so it comes from a wrong clock.
    for (stable_point, is_refused) in [(9, false), (11, true), (99, false)] {
        let stable_point = stable_point * SECOND;
        let attempt = build_attempt(10, 12).map(|attempt| Attempt { stable_point, ..attempt });
        let change = Change { attempt, ..build_old_write(12) };
        let applied = apply(None, &change, Dot::new(Actor(1), 0), Hlc(1), &mut Vec::new());
        assert_eq!(applied == Err(ChangeError::TooOld), is_refused);
    }
}

#[test]
fn late_write_on_a_stale_replica_is_not_the_last_write() {
    let empty = CausalContext::default();
    for later in build_later_writes(&empty, 13) {
        let mut current = Replica::new(1);
        current.apply_write(13, &later);
        let mut stale = Replica::new(2);
        stale.apply_write(20, &build_old_write(20));
        stale.receive_copy(&current);
        let mut visible = select_visible(&stale.object(), Conflicts::LastWriteWins, 0);
        assert_eq!(visible.next().map(|sibling| sibling.value), later.value);
    }
}

#[test]
fn late_write_is_newer_than_the_stable_point_and_has_its_full_lifetime() {
    let attempt = Attempt { first: 10 * SECOND, now: 20 * SECOND, stable_point: 25 * SECOND };
    let ttl = Some(Duration::from_secs(5));
    for (stable_point, micros) in [(0, 12 * SECOND), (attempt.stable_point, 25 * SECOND + 1)] {
        let attempt = Some(Attempt { stable_point, ..attempt });
        let mut replica = Replica::new(1);
        let applied = replica.apply_write(30, &Change { attempt, ttl, ..build_old_write(20) });
        assert_eq!(applied.hlc.micros(), micros);
        assert_eq!(replica.object().values().next().unwrap().expiry, Expiry(35_000));
    }
}

#[test]
fn repeated_write_does_not_undo_later_ones() {
    let mut replica = Replica::new(1);
    let first = replica.apply_write(10, &build_old_write(10));
    let seen = replica.context();
    for later in build_later_writes(&seen, 11) {
        let mut replica = replica.clone();
        replica.apply_write(11, &later);
        let before = replica.stored.clone();
        let repeated = replica.apply_write(12, &build_old_write(12));
        assert!(repeated.is_retry && repeated.hlc == first.hlc);
        assert!(repeated.context.is_empty(), "the client has not seen the later write");
        assert_eq!(replica.stored, before);
    }
}

/// A replica was paused with the write in its socket. The client has repeated it elsewhere.
#[test]
fn write_of_a_replica_that_wakes_is_hidden_when_copies_merge() {
    let mut replica = Replica::new(1);
    replica.apply_write(12, &build_old_write(12));
    let seen = replica.context();
    for later in build_later_writes(&seen, 13) {
        let mut replica = replica.clone();
        let mut paused = Replica::new(2);
        replica.apply_write(13, &later);
        let expected: Vec<_> = later.value.into_iter().collect();
        assert!(!paused.apply_write(16, &build_old_write(16)).is_retry);
        assert_eq!(paused.values(), [b"old"]);
        replica.receive_copy(&paused);
        assert_eq!(replica.values(), expected);
        paused.receive_copy(&replica);
        assert_eq!(paused.stored, replica.stored);
        assert_eq!(replica.object().len(), 2);
        replica.apply_write(17, &Change { value: Some(b"beside"), ..Change::default() });
        assert!(replica.object().siblings().all(|sibling| sibling.value != b"old"));
    }
}

/// The replica that issues the later write has neither attempt, so it cannot record their token.
#[test]
fn context_of_one_attempt_hides_the_other_in_any_order_of_merges() {
    let mut first = Replica::new(1);
    first.apply_write(10, &build_old_write(10));
    let mut second = Replica::new(2);
    let retry = build_old_write(11);
    let applied = second.apply_write(11, &retry);
    let object = second.stored.as_mut().unwrap();
    let now = TokenClock { wall_micros: 11 * SECOND, ..TokenClock::default() };
    Repetition::Retry.guard_write(None, (&retry, &applied), now, object).unwrap();
    for seen in [first.context(), second.context()] {
        let mut later = Replica::new(3);
        later.apply_write(12, &build_later_writes(&seen, 12)[2]);
        let copies = [&first, &second, &later];
        for last in 0..3 {
            let mut merged = Replica::new(4);
            (1..=3).for_each(|step| merged.receive_copy(copies[(last + step) % 3]));
            assert_eq!(merged.values(), [b"new"], "{seen:?}, copy {last} is the last");
        }
    }
}

#[test]
fn token_that_only_a_merge_has_recorded_has_fixed_bytes() {
    let mut replica = Replica::new(1);
    replica.apply_write(10, &build_old_write(10));
    let mut later = Replica::new(2);
    later.apply_write(12, &build_later_writes(&replica.context(), 12)[2]);
    replica.receive_copy(&later);
    let bytes = replica.stored.clone().unwrap();
    // The flags of the token, then extensions 5 and 7.
    assert!(bytes.ends_with(&[0, 5, 1, 0, 0, 0, 1, 7, 4, 0, 0, 0, 0, 0, 0, 0]), "{bytes:?}");
    assert_eq!(encode_object(&replica.object().to_owned()), bytes);
}

#[test]
fn seeded_bug_brings_the_old_value_back() {
    let _watch = Watch::start(Some(Bug::RetryUndoesLaterWrite));
    let mut replica = Replica::new(1);
    replica.apply_write(10, &build_old_write(10));
    replica.apply_write(11, &Change { attempt: build_attempt(11, 11), ..Change::default() });
    replica.apply_write(11, &build_old_write(11));
    assert_eq!(replica.values().is_empty(), !AVAILABLE);
}

/// Each of two concurrent writes has replaced the other one on a replica.
#[test]
fn concurrent_writes_do_not_hide_each_other() {
    let mut one = Replica::new(1);
    let mut two = Replica::new(2);
    let other = Change { value: Some(b"other"), token: Some(&[2; 16]), ..build_old_write(11) };
    one.apply_write(11, &build_old_write(11));
    one.apply_write(11, &other);
    two.apply_write(11, &other);
    two.apply_write(11, &build_old_write(11));
    one.receive_copy(&two);
    assert_eq!(one.values(), [b"other", &b"old"[..]]);
}

#[test]
fn late_write_is_refused_if_it_would_undo_later_ones() {
    let new = Change { value: Some(b"new"), ..Change::default().with_replace(true) };
    let mut replica = Replica::new(1);
    replica.apply_write(14, &new);
    let unseen = replica.try_write(20, &build_old_write(20));
    assert_eq!(unseen, Err(ChangeError::TooOld));
    let context = CausalContext::default();
    let beside = Change { context: Some(&context), ..build_old_write(20).with_replace(false) };
    replica.clone().apply_write(20, &beside);
    replica.apply_write(14, &Change::default());
    assert_eq!(replica.try_write(20, &beside), Err(ChangeError::TooOld), "the key was deleted");
    // A timestamp in the future may be that of a later write; a write in time still replaces it.
    let mut replica = Replica::new(1);
    replica.apply_write(1000, &new);
    assert_eq!(replica.try_write(20, &build_old_write(20)), Err(ChangeError::TooOld));
    replica.apply_write(11, &build_old_write(11));
    assert_eq!(replica.values(), [b"old"]);
}

#[test]
fn write_beyond_the_horizon_is_refused_unless_it_is_known() {
    let mut replica = Replica::new(1);
    assert_eq!(replica.try_write(71, &build_old_write(71)), Err(ChangeError::TooOld));
    replica.apply_write(70, &build_old_write(70));
    assert!(replica.apply_write(1000, &build_old_write(1000)).is_retry);
}

#[test]
fn forgotten_tokens_are_too_old_only_for_late_writes() {
    let mut replica = Replica::new(1);
    replica.apply_write(10, &build_old_write(10));
    for n in 0..=MAX_TOKENS as u64 {
        let token = u128::from(n + 100).to_be_bytes();
        let attempt = build_attempt(13, 13);
        let change =
            Change { value: Some(b"new"), token: Some(&token), attempt, ..build_old_write(13) };
        replica.apply_write(13, &change);
    }
    assert!(replica.object().superseded().forgotten() > Hlc(0));
    let beside = CausalContext::default();
    let repeated = Change { context: Some(&beside), ..build_old_write(14).with_replace(false) };
    assert_eq!(replica.try_write(14, &repeated), Err(ChangeError::TooOld));
    let fresh = Change { attempt: build_attempt(13, 14), token: Some(&[9; 16]), ..repeated };
    assert!(!replica.apply_write(14, &fresh).is_retry);
}

#[test]
fn object_with_rare_writes_remembers_nothing() {
    let mut replica = Replica::new(1);
    let write = |replica: &mut Replica, n: u64, at: u64| {
        let token = u128::from(n).to_be_bytes();
        replica.apply_write(
            at,
            &Change { token: Some(&token), attempt: build_attempt(at, at), ..build_old_write(at) },
        );
        replica.stored.as_ref().unwrap().len()
    };
    let len = write(&mut replica, 1, 1000);
    assert!(write(&mut replica, 2, 1001) > len);
    assert_eq!(write(&mut replica, 3, 1001 + TOKEN_AGE_MICROS / SECOND), len);
}

#[test]
fn object_is_kept_until_all_superseded_siblings_have_expired() {
    let mut replica = Replica::new(1);
    let put = |ttl| Change { value: Some(b"v"), ttl, ..Change::default().with_replace(true) };
    let seconds = |seconds| Some(Duration::from_secs(seconds));
    replica.apply_write(10, &put(seconds(100)));
    assert_eq!(replica.object().expiry(), Expiry(110_000));
    replica.apply_write(20, &put(seconds(5)));
    let sibling = replica.object().siblings().next().unwrap().expiry;
    assert_eq!((sibling, replica.object().expiry()), (Expiry(25_000), Expiry(110_000)));
    let mut missed = Replica::new(2);
    missed.apply_write(20, &put(None));
    replica.receive_copy(&missed);
    assert_eq!(replica.object().expiry(), Expiry::NEVER);
    replica.apply_write(30, &put(seconds(5)));
    assert_eq!(replica.object().expiry(), Expiry::NEVER, "a replica may still have the other one");
}

#[test]
fn write_drops_expired_siblings() {
    let mut replica = Replica::new(1);
    let put = Change { value: Some(b"v"), ttl: Some(Duration::from_secs(5)), ..Change::default() };
    replica.apply_write(10, &put);
    assert_eq!(replica.apply_write(14, &put).siblings, 2);
    assert_eq!(replica.apply_write(15, &put).siblings, 2);
    assert_eq!(replica.apply_write(30, &put).siblings, 1);
}
