//! Keeps a repeated write from being applied again, however many writes came between.

use coronet_probe::{Bug, seeded};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use super::expiry::Expiry;
use super::hlc::Hlc;
use super::object::{self, ObjectError, ObjectRef, SiblingList, SiblingRef, Token};
use super::pinned::PINNED_AGE_MICROS;
use super::superseded::{RETRY_HORIZON_MICROS, SupersededWrites};
use super::token_clock::TokenClock;
use super::update::{
    AppliedChange, Attempt, Change, ChangeError, LATE_WRITE_AGE_MICROS, WriteKind,
};
use crate::CausalContext;
use crate::data_types::has_receipt;

/// Why a write may have other attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repetition {
    /// The coordinator has sent it to another replica before.
    Failover = 1,
    /// The client has sent it before.
    Retry,
    /// The application has chosen the token. Nothing tells a repetition from the first attempt.
    GivenToken,
}

impl Repetition {
    /// Pins the token in `object`, the result of `applied`.
    ///
    /// # Errors
    /// [`ChangeError::TooOld`] if the write was not recognized, but may have been applied before.
    /// The caller discards the object.
    pub fn guard_write(
        self,
        stored: Option<&[u8]>,
        (change, applied): (&Change<'_>, &AppliedChange),
        now: TokenClock,
        object: &mut Vec<u8>,
    ) -> Result<(), ChangeError> {
        // Receipts cover the retries of mutations.
        let is_guarded = change.kind == WriteKind::Plain || self == Repetition::GivenToken;
        let Some(token) = change.token.filter(|_| is_guarded) else { return Ok(()) };
        if seeded(Bug::PinnedTokenForgotten) || seeded(Bug::RetryUndoesLaterWrite) {
            return Ok(());
        }
        let known = stored.map_or(Ok(ObjectRef::default()), ObjectRef::decode)?.superseded();
        if !applied.is_retry
            && (known.find(token).is_some()
                || self.can_be_forgotten(&known, change, now)
                || self.can_have_expired(change))
        {
            return Err(ChangeError::TooOld);
        }
        let unpinned = std::mem::take(object);
        Ok(self.encode_pinned(&ObjectRef::decode(&unpinned)?, (token, applied.hlc), now, object)?)
    }

    /// Appends the object to `into`, with the token of a write that it has seen.
    pub fn encode_pinned(
        self,
        object: &ObjectRef<'_>,
        write: (&Token, Hlc),
        now: TokenClock,
        into: &mut Vec<u8>,
    ) -> Result<(), ObjectError> {
        let siblings: SiblingList<'_> = object.siblings().collect();
        let mut superseded = object.superseded();
        self.pin_token(&mut superseded, write, now);
        superseded.prune_tokens(&siblings);
        object::encode(&object.context(), &siblings, &superseded, into)
    }

    /// A failover whose earlier attempt may have expired counts its time to live from that attempt,
    /// so that it need not be refused.
    pub fn limit_lifetime<'a>(self, change: &Change<'a>) -> Change<'a> {
        let is_limited = self == Repetition::Failover
            && change.kind == WriteKind::Plain
            && self.can_have_expired(change);
        let first = change.attempt.filter(|_| is_limited).map(|it| Hlc::from_micros(it.first));
        change.with_expiry(first.map(|it| Expiry::after(it, change.ttl)).or(change.rules.expiry))
    }

    fn pin_token(
        self,
        superseded: &mut SupersededWrites,
        (token, hlc): (&Token, Hlc),
        now: TokenClock,
    ) {
        superseded.pin(token, hlc, now);
        if self == Repetition::GivenToken {
            // A step of the clock would pass any expiry, and only a retry is then refused by its age.
            superseded.outlast(Expiry::NEVER);
        }
    }

    /// Whether the object of an earlier attempt may have expired, and the token with it.
    fn can_have_expired(self, change: &Change<'_>) -> bool {
        let Some(Attempt { first, now, .. }) = change.attempt else { return false };
        let expiry = match (self, change.rules.expiry) {
            // The first is pinned from the start. The second would expire with its earlier attempt.
            (Repetition::GivenToken, _) | (Repetition::Failover, Some(_)) => return false,
            // A deletion stays until it is collected.
            (Repetition::Failover, None) if change.value.is_none() => return false,
            (_, Some(chosen)) => chosen,
            (_, None) => Expiry::after(Hlc::from_micros(now), change.ttl),
        };
        let age = now.saturating_sub(first);
        // The margin allows for clocks that differ, and leaves short lifetimes their early retries.
        let margin = (age / 4).min(LATE_WRITE_AGE_MICROS);
        (change.value.is_some() || change.can_replace_unseen())
            && expiry.has_passed(now.saturating_add(age + margin) / 1000)
    }

    pub fn can_be_forgotten(
        self,
        known: &SupersededWrites,
        change: &Change<'_>,
        now: TokenClock,
    ) -> bool {
        let (forgotten, first) = match (self, change.attempt) {
            (Repetition::GivenToken, _) => {
                (known.forgotten_pinned(now), now.wall_micros.saturating_sub(RETRY_HORIZON_MICROS))
            }
            (Repetition::Retry, Some(attempt)) => (known.forgotten(), attempt.first),
            (Repetition::Retry, None) | (Repetition::Failover, _) => return false,
        };
        forgotten != Hlc(0) && forgotten.micros() >= first.saturating_sub(LATE_WRITE_AGE_MICROS)
    }
}

/// Turns a token that an application has chosen into that of one request, and back. So the same
/// token with another request names another write, and a replica can look for both forms.
pub fn toggle_binding(token: &Token, change: &Change<'_>) -> Token {
    let mut context = Vec::new();
    // Cannot fail: contexts of clients are within the limits.
    let _ = change.context.unwrap_or(&CausalContext::default()).encode(0, 0, &mut context);
    let kind = u64::from(change.kind.is_mutation()) << 1 | u64::from(change.value.is_some());
    let seed = xxh3_64_with_seed(&context, kind);
    let request = xxh3_128_with_seed(change.value.unwrap_or_default(), seed);
    (u128::from_le_bytes(*token) ^ request).to_le_bytes()
}

/// The other form of a chosen token, if an earlier attempt has left it in `stored`. Releases
/// before 0.2.0 have stored tokens unbound, and the attempts of a write may span the upgrade.
pub fn find_other_form(stored: Option<&[u8]>, change: &Change<'_>) -> Option<Token> {
    let other = toggle_binding(change.token?, change);
    knows_token(&ObjectRef::decode(stored?).ok()?, &other).then_some(other)
}

pub fn knows_token(object: &ObjectRef<'_>, token: &Token) -> bool {
    let is_known = object.siblings().any(|sibling| sibling.token == Some(token))
        || object.superseded().find(token).is_some()
        || has_receipt(object, token);
    is_known && !seeded(Bug::OtherFormIgnored)
}

/// A refusal says that nothing was written, which is wrong if the object knows the token.
#[cold]
pub fn guard_refusal(
    stored: Option<&[u8]>,
    change: &Change<'_>,
    error: ChangeError,
) -> ChangeError {
    let find_attempt = || ObjectRef::decode(stored?).ok()?.superseded().find(change.token?);
    if find_attempt().is_some() { ChangeError::TooOld } else { error }
}

/// Whether the write would leave a value that may be another attempt of one that its client has
/// seen. The context names that one by its dot, and only a copy that has the dot knows its token.
pub fn can_spare_twin(stored: Option<&[u8]>, change: &Change<'_>) -> bool {
    let (Some(stored), Some(seen)) = (stored, change.context) else { return false };
    let leaves_siblings = change.kind == WriteKind::Plain
        && !change.can_replace_unseen()
        && !change.rules.if_unchanged;
    leaves_siblings
        && ObjectRef::decode(stored).is_ok_and(|stored| {
            stored.values().any(|old| old.token.is_some() && !seen.contains(old.dot))
                && !stored.context().covers(seen)
        })
}

/// Lets the other attempts of conditional writes find their tokens in `object`, whatever the writes
/// have done and however soon their value expires.
pub fn remember_tokens(
    object: &mut Vec<u8>,
    writes: &[(&Token, Hlc)],
    repetition: Option<Repetition>,
    now: TokenClock,
) -> Result<(), ChangeError> {
    let decoded = ObjectRef::skim(object)?;
    let until = Expiry(now.wall_micros.saturating_add(PINNED_AGE_MICROS) / 1000);
    let is_carried = |token| decoded.siblings().any(|sibling| sibling.token == Some(token));
    if writes.iter().all(|(token, _)| is_carried(*token))
        && repetition.is_none()
        && decoded.expiry() >= until
    {
        return Ok(());
    }
    Ok(object::edit_superseded(object, |siblings, superseded| {
        superseded.outlast(until);
        for &(token, hlc) in writes {
            let is_carried = siblings.iter().any(|sibling| sibling.token == Some(token));
            if let Some(repetition) = repetition {
                repetition.pin_token(superseded, (token, hlc), now);
            } else if let Some(any) = siblings.first().filter(|_| !is_carried) {
                let write =
                    SiblingRef { token: Some(token), hlc, repeated: false, expiry: until, ..*any };
                superseded.add(&write, false);
            }
            superseded.prune_tokens(siblings);
        }
    })?)
}
