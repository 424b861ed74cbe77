//! Decides a write on the current object, so that all its attempts have one result.

use crate::coordinate::outcome::RequestOutcome;
use crate::quorum::AckSummary;
use coronet_probe::{Bug, seeded};
use xxhash_rust::xxh3::xxh3_64;

use super::action::{Stamp, Subject};
use super::batch::Batch;
use super::partial::can_be_partial;
use super::script::{ScriptAccess, ScriptCall};
use super::{Action, ConditionalWrite};
use crate::causality::repetition::{Repetition, knows_token, remember_tokens, toggle_binding};
use crate::causality::reservation;
use crate::causality::superseded::{RETRY_HORIZON_MICROS, TOKEN_AGE_MICROS};
use crate::causality::update::{
    AppliedChange, Attempt, Change, ChangeError, LATE_WRITE_AGE_MICROS, WriteKind,
    find_earlier_attempt,
};
use crate::data_types::{MutationError, Selection, cut_part};
use crate::rpc::ReplicaError;
use crate::rpc::operation::{Verdict, Write, Written};
use crate::rpc::register::Refusal;
use crate::{ObjectRef, Token};

/// 16 KiB in a register. A further one replaces the oldest.
const MAX_REFUSALS: usize = 1024;
/// So many stay at any age, because the clock may be ahead.
const MIN_REFUSALS: usize = 4;

#[derive(Debug)]
pub(super) struct Decision {
    pub result: Result<Verdict, ReplicaError>,
    /// The new object, if the key changes.
    pub object: Option<Vec<u8>>,
    /// The object is the current one with a reservation, and the write needs another round.
    pub is_reservation: bool,
}

impl Decision {
    pub(super) fn without_change(result: Result<Verdict, ReplicaError>) -> Self {
        Decision { result, object: None, is_reservation: false }
    }
}

impl Write {
    /// Whether a refusal holds for all attempts. A plain write may instead succeed later, if its
    /// application has chosen the token.
    pub(super) fn is_refusal_final(&self) -> bool {
        !self.is_plain || self.repetition != Some(Repetition::GivenToken)
    }

    /// The token after [`toggle_binding`] with this write.
    pub fn toggle_binding(&self) -> Token {
        let request = ConditionalWrite::decode(&self.body).filter(|_| self.is_plain);
        // A plain write has the same token as with an issuing replica.
        let (kind, value) = match request.map(|it| it.action) {
            Some(Action::Put(value)) => (WriteKind::Plain, Some(value)),
            Some(Action::Delete) => (WriteKind::Plain, None),
            Some(Action::Mutate(value)) => (WriteKind::Mutation, Some(value)),
            Some(Action::Touch) => (WriteKind::Mutation, Some(&[][..])),
            Some(Action::Batch(_) | Action::Import(_) | Action::Script(_)) | None => {
                (WriteKind::Mutation, Some(&self.body[..]))
            }
        };
        let change = Change { kind, value, context: Some(&self.context), ..Change::default() };
        toggle_binding(&self.token, &change)
    }
}

/// What a register knows of the other attempts of a write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempts {
    NoneRefused,
    Refused,
    /// The write is as old as a refusal that had to make room.
    Unknown,
}

/// Adds to `refusals` if the write is not applied while another attempt of it may be under way.
pub(super) fn decide_write(
    write: &Write,
    current: ObjectRef<'_>,
    stamp: Stamp<'_>,
    refusals: &mut Vec<Refusal>,
) -> Decision {
    let as_earlier = adopt_other_form(write, &current, refusals);
    let write = as_earlier.as_ref().unwrap_or(write);
    let refusal = Refusal { token_hash: xxh3_64(&write.token), at: stamp.clock.wall_micros };
    let is_refused = refusals.iter().any(|known| known.token_hash == refusal.token_hash);
    let Some(request) = ConditionalWrite::decode(&write.body) else {
        return Decision::without_change(Err(ReplicaError::Invalid));
    };
    while refusals.len() > MIN_REFUSALS && refusals[0].at.abs_diff(refusal.at) > TOKEN_AGE_MICROS {
        refusals.remove(0);
    }
    let is_full = refusals.len() >= MAX_REFUSALS;
    let can_be_evicted = is_full
        && write.first_attempt <= refusals[0].at
        && write.is_refusal_final()
        && !seeded(Bug::EvictedRefusalIgnored);
    let attempts = match (is_refused, can_be_evicted) {
        (true, _) => Attempts::Refused,
        (false, true) => Attempts::Unknown,
        (false, false) => Attempts::NoneRefused,
    };
    let decision = Trial { write, request, current, stamp }.run(attempts);
    let decision = decision.unwrap_or_else(|error| Decision::without_change(Err(error.into())));
    let is_negative = match &decision.result {
        Ok(verdict) => verdict.written.is_none(),
        Err(error) => *error != ReplicaError::TooOld && write.is_refusal_final(),
    };
    if is_negative && write.repetition.is_some() && !is_refused && !seeded(Bug::RefusalForgotten) {
        refusals.drain(..usize::from(is_full));
        refusals.push(refusal);
    }
    decision
}

/// Whether [`decide_write`] would come to apply a first attempt without a condition, also after other writes
/// of its round.
pub(super) fn is_unhindered(
    write: &Write,
    current: &ObjectRef<'_>,
    stamp: Stamp<'_>,
    refusals: &[Refusal],
) -> bool {
    let (attempt, hash) = (stamp.to_attempt(write), xxh3_64(&write.token));
    let change = Change { token: Some(&write.token), ..Change::default() };
    write.repetition.is_none()
        && !attempt.is_late()
        && refusals.len() < MAX_REFUSALS
        && refusals.iter().all(|known| known.token_hash != hash)
        && find_earlier_attempt(current, &current.superseded(), &change).is_none()
}

/// The write with the [other form](crate::causality::repetition::find_other_form) of its token, if
/// an earlier attempt had that.
fn adopt_other_form(write: &Write, current: &ObjectRef<'_>, refusals: &[Refusal]) -> Option<Write> {
    let token =
        (write.repetition == Some(Repetition::GivenToken)).then(|| write.toggle_binding())?;
    let hash = xxh3_64(&token);
    let is_known = knows_token(current, &token) || refusals.iter().any(|it| it.token_hash == hash);
    is_known.then(|| Write { token, ..write.clone() })
}

struct Trial<'a> {
    write: &'a Write,
    request: ConditionalWrite<'a>,
    current: ObjectRef<'a>,
    stamp: Stamp<'a>,
}

impl Trial<'_> {
    fn run(&self, attempts: Attempts) -> Result<Decision, ChangeError> {
        let Trial { write, request, current, stamp } = self;
        let subject = Subject::new(write, request, *current, *stamp)?;
        let script = match request.action {
            Action::Script(call) => Some(ScriptCall::decode(call).ok_or(MutationError::Malformed)?),
            _ => None,
        };
        // Its other attempts have changed nothing either.
        if let Some(call) = script.as_ref().filter(|call| call.access != ScriptAccess::Write) {
            let (nothing, reply) = subject.apply_script(call, &mut Vec::new())?;
            return Ok(Decision::without_change(Ok(self.build_verdict_with(Some(nothing), reply))));
        }
        let attempt = stamp.to_attempt(write);
        let change =
            Change { token: Some(&write.token), attempt: Some(attempt), ..Change::default() };
        if let Some(earlier) = find_earlier_attempt(current, &current.superseded(), &change)
            && !seeded(Bug::RetryFailsOwnCondition)
        {
            return self.repeat_verdict(&subject, earlier);
        }
        if attempts != Attempts::Refused && self.can_be_forgotten(&change, attempt) {
            return Err(ChangeError::TooOld);
        }
        if !subject.is_met(request) {
            return Ok(Decision::without_change(Ok(self.build_verdict(None))));
        }
        match attempts {
            Attempts::Refused => return Err(ChangeError::Changed),
            Attempts::Unknown => return Err(ChangeError::TooOld),
            Attempts::NoneRefused => {}
        }
        let is_dated = write.terms.is_dated || matches!(request.action, Action::Import(_));
        if is_dated && attempt.is_late_after(current.latest_hlc()) {
            return Err(ChangeError::TooOld);
        }
        // Beside plain writes, the tombstone also stops those that are late or on a fallback replica.
        let needs_trace = write.repetition.is_some() || self.is_beside_plain_writes();
        if request.action == Action::Delete && subject.is_absent() && !needs_trace {
            let nothing = subject.skip_write();
            return Ok(Decision::without_change(Ok(self.build_verdict(Some(nothing)))));
        }
        let mut object = Vec::new();
        let (applied, reply) = match &script {
            Some(call) => subject.apply_script(call, &mut object)?,
            None => (subject.apply(request, &mut object)?, Vec::new()),
        };
        if object.is_empty() {
            // Without a trace of this attempt, another one could still take effect.
            let verdict =
                write.repetition.is_none().then(|| self.build_verdict_with(Some(applied), reply));
            return Ok(Decision::without_change(Ok(verdict.ok_or(ChangeError::TooOld)?)));
        }
        let is_reservation = stamp.must_reserve && applied.hlc == reservation::TIMESTAMP;
        if !is_reservation {
            let token = (&write.token, applied.hlc);
            remember_tokens(&mut object, &[token], write.repetition, stamp.clock)?;
        }
        let result = Ok(self.build_verdict_with(Some(applied), reply));
        Ok(Decision { result, object: Some(object), is_reservation })
    }

    fn is_beside_plain_writes(&self) -> bool {
        self.write.is_plain && !self.write.terms.is_linearizable
    }

    /// The object does not remember what an earlier attempt has replaced, or a script has returned.
    fn repeat_verdict(
        &self,
        subject: &Subject<'_>,
        earlier: AppliedChange,
    ) -> Result<Decision, ChangeError> {
        let applied = match self.request.action {
            _ if self.request.returns_previous => None,
            // A plain attempt may have missed what is left. Only a plain repetition can tell.
            Action::Delete if self.is_beside_plain_writes() && !subject.is_absent() => None,
            Action::Script(_) => None,
            Action::Put(_) | Action::Delete | Action::Touch | Action::Import(_) => Some(earlier),
            // Only its receipt has the result of a mutation.
            _ => subject.apply(&self.request, &mut Vec::new()).ok().filter(|it| it.is_retry),
        };
        let verdict = self.build_verdict(Some(applied.ok_or(ChangeError::TooOld)?));
        Ok(Decision::without_change(Ok(verdict)))
    }

    /// Whether another attempt may have been decided without leaving a trace.
    fn can_be_forgotten(&self, change: &Change<'_>, attempt: Attempt) -> bool {
        let Attempt { first, now, stable_point } = attempt;
        now > first.saturating_add(RETRY_HORIZON_MICROS)
            || self.write.repetition.is_some_and(|repetition| {
                let has_clock_fallen = first > now.saturating_add(LATE_WRITE_AGE_MICROS);
                let is_collected = (first..now).contains(&stable_point);
                (repetition == Repetition::Retry && (has_clock_fallen || is_collected))
                    || repetition.can_be_forgotten(
                        &self.current.superseded(),
                        change,
                        self.stamp.clock,
                    )
            })
    }

    fn build_verdict(&self, applied: Option<AppliedChange>) -> Verdict {
        self.build_verdict_with(applied, Vec::new())
    }

    fn build_verdict_with(&self, applied: Option<AppliedChange>, script_reply: Vec<u8>) -> Verdict {
        let is_wanted =
            self.request.returns_previous || (applied.is_none() && !self.request.omits_found);
        let written = applied.map(|applied| Written {
            hlc: applied.hlc,
            context: applied.context.limit_dots(applied.dot.unwrap_or(self.stamp.last_dot)),
            result: applied.result,
            has_siblings: applied.siblings > 1,
            is_retry: applied.is_retry,
            script_reply,
        });
        Verdict {
            written,
            found: is_wanted.then(|| self.cut_found()).filter(|found| !found.is_empty()),
            tested_at: self.stamp.clock.wall_micros / 1000,
        }
    }

    /// The client of a batch gets the part on which the steps have run.
    fn cut_found(&self) -> Vec<u8> {
        let cut_selected = || {
            let Action::Batch(batch) = self.request.action else { return None };
            cut_part(&self.current, &Selection::decode(Batch::decode(batch)?.selection)?)
        };
        let part = can_be_partial(&self.current).then(cut_selected).flatten();
        part.unwrap_or_else(|| self.current.as_bytes().to_vec())
    }
}

impl Verdict {
    pub(super) fn into_outcome(self, acks: AckSummary) -> RequestOutcome {
        RequestOutcome::Decided { verdict: Box::new(self), acks }
    }
}
