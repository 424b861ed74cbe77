//! Tests a condition on the current object, and builds the object that an action leaves.

use coronet_probe::{Bug, seeded};
use xxhash_rust::xxh3::xxh3_64;

use super::RecordValue;
use super::batch::Batch;
use super::draft::{Draft, DraftWrite};
use super::partial::can_be_partial;
use super::script::{ScriptCall, ScriptForm, ScriptInput, ScriptRunner};
use super::{Action, Condition, ConditionalWrite};
use crate::causality::apply::{Author, WriteClass};
use crate::causality::repetition::Repetition;
use crate::causality::retired::MAX_UNWORN_ACTORS;
use crate::causality::rules::WriteRules;
use crate::causality::token_clock::TokenClock;
use crate::causality::update::{
    self, AppliedChange, Attempt, Change, ChangeError, LATE_WRITE_AGE_MICROS, WriteKind, WriteTime,
};
use crate::data_types::conversion::{Conversion, Origin};
use crate::data_types::numbers::{add_later_increments, has_default_expiry, sum_number};
use crate::data_types::{
    self, DataType, Issuer, Mutation, MutationError, MutationOp, Outline, Selection, Surroundings,
    TypedValue,
};
use crate::rpc::operation::{Terms, Write};
use crate::{Conflicts, Dot, Expiry, Hlc, ObjectError, ObjectRef, SiblingRef};

/// The proposer as the issuer of a dot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp<'a> {
    /// The write gets the next dot.
    pub last_dot: Dot,
    pub clock: TokenClock,
    pub stable_point: Hlc,
    /// An extension needs a [reservation](crate::causality::reservation) first.
    pub must_reserve: bool,
    /// Without one, scripts are refused.
    pub runner: Option<&'a dyn ScriptRunner>,
}

impl Stamp<'_> {
    pub(super) fn to_attempt(self, write: &Write) -> Attempt {
        let (now, stable_point) = (self.clock.wall_micros, self.stable_point.micros());
        Attempt { first: write.first_attempt, now, stable_point }
    }

    /// Under a slow clock, a rebuild would mistake a write before the stable point for a ghost.
    pub(super) fn to_hlc(self) -> Hlc {
        Hlc::from_micros(self.clock.wall_micros).max(Hlc(self.stable_point.0.saturating_add(1)))
    }

    /// A timestamp below those of the plain writes that are under way beside this one.
    fn to_yielding_hlc(self, write: &Write) -> Hlc {
        let began = write.first_attempt.min(self.clock.wall_micros);
        let earlier = Hlc::from_micros(began.saturating_sub(LATE_WRITE_AGE_MICROS));
        earlier.max(Hlc(self.stable_point.0.saturating_add(1)))
    }
}

/// The encoded [`Selection`] of what a write needs of a typed value; empty if that may be all of it.
fn select_part(request: &ConditionalWrite<'_>, object: &ObjectRef<'_>) -> Vec<u8> {
    match (request.action, request.condition) {
        (Action::Script(call), _) if let Some(selection) = find_own_selection(call) => {
            selection.to_vec()
        }
        (Action::Import(_), _) => Vec::new(),
        (Action::Batch(_) | Action::Script(_), _) if !can_be_partial(object) => Vec::new(),
        (Action::Batch(_) | Action::Script(_), Condition::FieldAbsent(_)) => Vec::new(),
        (Action::Batch(batch), _) => {
            Batch::decode(batch).map_or_else(Vec::new, |it| it.selection.to_vec())
        }
        (_, Condition::FieldAbsent(name)) => Selection::encode(DataType::Map, [name]),
        _ => Selection::encode_outline(Outline::NO_BYTES).to_vec(),
    }
}

/// Without one, each command of the call [loads](Draft::load) what it needs.
fn find_own_selection(call: &[u8]) -> Option<&[u8]> {
    let call = ScriptCall::decode(call)?;
    (call.form == ScriptForm::Command && !call.source.is_empty()).then_some(call.source)
}

/// A key as one write finds it.
pub(super) struct Subject<'a> {
    write: &'a Write,
    stamp: Stamp<'a>,
    object: ObjectRef<'a>,
    /// What a read would return, of a set or a map only [a part](select_part). A blind write leaves it empty.
    values: Vec<(SiblingRef<'a>, Option<TypedValue>)>,
}

impl<'a> Subject<'a> {
    pub(super) fn new(
        write: &'a Write,
        request: &ConditionalWrite<'_>,
        object: ObjectRef<'a>,
        stamp: Stamp<'a>,
    ) -> Result<Self, ObjectError> {
        let mut values = Vec::new();
        if !request.is_blind() {
            let selection =
                if object.has_typed_sibling() { select_part(request, &object) } else { Vec::new() };
            let (now, selection) = (stamp.clock.wall_micros / 1000, Selection::decode(&selection));
            values = data_types::read_selected(&object, write.conflicts, now, selection.as_ref())?;
        }
        Ok(Subject { write, stamp, object, values })
    }

    pub(super) fn is_absent(&self) -> bool {
        self.values.is_empty()
    }

    fn now_millis(&self) -> u64 {
        self.stamp.clock.wall_micros / 1000
    }

    fn stored(&self) -> Option<&'a [u8]> {
        Some(self.object.as_bytes()).filter(|bytes| !bytes.is_empty())
    }

    fn find_typed(&self) -> Option<&TypedValue> {
        self.values.iter().find_map(|(_, typed)| typed.as_ref())
    }

    fn terms(&self) -> Terms {
        self.write.terms
    }

    fn find_requested_expiry(&self) -> Option<Expiry> {
        let lifetime = self.terms().lifetime.filter(|_| !seeded(Bug::LifetimeRunsWhileWaiting));
        let relative = lifetime.map(|millis| Expiry(self.now_millis().saturating_add(millis)));
        relative.or(self.write.rules.expiry)
    }

    /// Refuses a value whose expiry has passed while its write was waiting: every rival would find
    /// the key absent, and succeed too. `asked_at`: milliseconds since the Unix epoch.
    fn check_expiry(&self, expiry: Option<Expiry>, asked_at: u64) -> Result<(), ChangeError> {
        let has_passed = |now| expiry.is_some_and(|expiry| expiry.has_passed(now));
        let is_overdue = has_passed(self.now_millis())
            && !has_passed(asked_at)
            && !self.write.is_plain
            && !seeded(Bug::LifetimeRunsWhileWaiting);
        if is_overdue { Err(ChangeError::TooOld) } else { Ok(()) }
    }

    /// `None` if the key is absent.
    fn find_expiry(&self) -> Option<Expiry> {
        self.find_typed()
            .and_then(|_| data_types::find_concurrent_expiry(&self.object, self.now_millis()))
            .or_else(|| self.values.iter().map(|(sibling, _)| sibling.expiry).max())
    }

    pub(super) fn is_met(&self, request: &ConditionalWrite<'_>) -> bool {
        let typed = self.find_typed();
        if request.needs_string && matches!(typed, Some(TypedValue::Map(_) | TypedValue::Set(_))) {
            return false;
        }
        let Some(expiry) = self.find_expiry() else {
            return match request.condition {
                _ if request.action == Action::Touch => false,
                Condition::Absent if matches!(request.action, Action::Batch(_)) => {
                    self.is_covered()
                }
                Condition::Always | Condition::Absent | Condition::FieldAbsent(_) => true,
                Condition::Unchanged => seeded(Bug::CollectedKeyUnchanged) && self.is_covered(),
                _ => false,
            };
        };
        let requested = self.find_requested_expiry().unwrap_or(Expiry::NEVER);
        match request.condition {
            Condition::Always | Condition::Present => true,
            Condition::Absent => false,
            Condition::Unchanged => self.is_covered() && self.has_seen_context(),
            Condition::Equal(expected) => self.is_equal(expected),
            Condition::FieldAbsent(name) => {
                !matches!(typed, Some(TypedValue::Map(fields)) if fields.contains_key(name))
            }
            Condition::Lasting => expiry == Expiry::NEVER,
            Condition::Expiring => expiry != Expiry::NEVER,
            Condition::ExpiresEarlier => expiry < requested,
            Condition::LastsLonger => expiry > requested,
            Condition::ExpiresLater => expiry > requested && expiry != Expiry::NEVER,
        }
    }

    fn is_covered(&self) -> bool {
        let mut live = self.object.current().filter(|it| !it.expiry.has_passed(self.now_millis()));
        live.all(|sibling| self.write.context.contains(sibling.dot))
    }

    /// False for a context from writes that the key has lost, as by a restored disk. A worn key
    /// drops actors by itself.
    fn has_seen_context(&self) -> bool {
        let context = &self.write.context;
        self.object.context().covers(context)
            || context.vector().len() > MAX_UNWORN_ACTORS
            || seeded(Bug::LostHistoryUnchanged)
    }

    fn is_equal(&self, expected: &[u8]) -> bool {
        match &self.values[..] {
            [(plain, None)] => plain.value == expected,
            [(_, Some(TypedValue::Register(value)))] => value == expected,
            [(_, Some(TypedValue::Counter(count)))] => count.to_string().as_bytes() == expected,
            _ => false,
        }
    }

    /// Appends the new object to `into`, or nothing for a batch without effect.
    pub(super) fn apply(
        &self,
        request: &ConditionalWrite<'_>,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        if let (Action::Import(record), Condition::Absent) = (request.action, request.condition) {
            return self.apply_record(record, self.stamp.to_yielding_hlc(self.write), into);
        }
        let expiry =
            if request.keeps_expiry { self.find_expiry() } else { self.find_requested_expiry() };
        if matches!(request.action, Action::Put(_) | Action::Mutate(_)) {
            self.check_expiry(expiry, self.write.first_attempt / 1000)?;
        }
        self.apply_action(request.action, expiry, into)
    }

    /// [`Self::apply`] for the first of several mutations without an expiry. Returns their timestamps and results.
    pub(super) fn apply_together(
        members: &[(&'a Write, ConditionalWrite<'a>)],
        object: ObjectRef<'a>,
        stamp: Stamp<'a>,
        into: &mut Vec<u8>,
    ) -> Option<Vec<(Hlc, i64)>> {
        let to_subject = |write| Subject { write, stamp, object, values: Vec::new() };
        let changes = members.iter().map(|(write, request)| {
            let change = to_subject(write).build_change(None);
            Change { kind: WriteKind::Mutation, value: Some(request.value()), ..change }
        });
        let issuer = to_subject(members.first()?.0).describe_issuer();
        let group =
            data_types::apply_together(object.as_bytes(), &Vec::from_iter(changes), issuer, into)?;
        Some(group.results)
    }

    /// The result of a write that leaves the object as it is.
    pub(super) fn skip_write(&self) -> AppliedChange {
        let (context, hlc) = (self.object.context(), self.stamp.to_hlc());
        AppliedChange { context, hlc, is_retry: false, dot: None, siblings: 0, result: None }
    }

    fn build_change(&self, expiry: Option<Expiry>) -> Change<'a> {
        let Write { rules, is_plain, conflicts, .. } = *self.write;
        let Terms { is_linearizable, spares_unseen, .. } = self.terms();
        // In one order a write that has waited undoes nothing. But its first attempt may be from
        // before the keyspace became linearizable.
        let is_aged = !is_linearizable || self.write.repetition == Some(Repetition::Retry);
        Change {
            attempt: (is_plain && is_aged).then(|| self.stamp.to_attempt(self.write)),
            context: (rules.if_unchanged || spares_unseen).then_some(&self.write.context),
            token: Some(&self.write.token),
            ttl: self.write.ttl,
            rules: WriteRules { replace: conflicts == Conflicts::LastWriteWins, expiry, ..rules },
            ..Change::default()
        }
    }

    fn apply_action(
        &self,
        action: Action<'_>,
        expiry: Option<Expiry>,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let change = self.build_change(expiry);
        let deletion = change.with_expiry(None);
        let mutation = Change { kind: WriteKind::Mutation, ..change };
        let expiry = expiry.unwrap_or(Expiry::NEVER);
        let touch = mutation.with_expiry(Some(expiry));
        match action {
            Action::Batch(batch) => self.apply_batch(batch, into),
            Action::Import(record) => self.apply_record(record, self.stamp.to_hlc(), into),
            Action::Script(_) => Err(MutationError::Malformed.into()),
            Action::Put(part) if self.terms().is_restore => {
                let restore = Change { kind: WriteKind::Restore, value: Some(part), ..change };
                self.apply_change(restore, into)
            }
            Action::Put(value) => self.apply_change(Change { value: Some(value), ..change }, into),
            Action::Delete => self.apply_change(deletion, into),
            Action::Mutate(it) => self.apply_change(Change { value: Some(it), ..mutation }, into),
            Action::Touch if expiry.has_passed(self.now_millis()) => {
                self.apply_change(deletion, into)
            }
            Action::Touch if self.find_newest().is_some_and(|(_, typed)| typed.is_some()) => {
                let bytes = Mutation { path: Vec::new(), op: MutationOp::Touch }.encode();
                self.apply_change(Change { value: Some(&bytes), ..touch }, into)
            }
            Action::Touch => self.apply_change(Change { value: Some(&[]), ..touch }, into),
        }
    }

    /// The first value replaces all that the key has; the others become its siblings.
    fn apply_record(
        &self,
        record: &[u8],
        now: Hlc,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let values = RecordValue::decode_all(record).ok_or(MutationError::Malformed)?;
        let (first, others) = values.split_first().ok_or(MutationError::Malformed)?;
        let last_dot = self.stamp.last_dot;
        let time = WriteTime::new(now, self.stamp.clock.wall_micros);
        let change = self.build_change(first.expiry);
        let mut object = Vec::new();
        let mut applied = if first.is_typed {
            let parts = self.plan_replacement(first)?;
            let (issuer, surroundings) = self.describe_issuer();
            let issuer = (Issuer { now, ..issuer }, surroundings);
            data_types::apply_parts(self.object, &change, (&parts, None), issuer, &mut object)?
        } else {
            let seen = self.object.context();
            let change = Change { value: Some(first.bytes), context: Some(&seen), ..change };
            update::apply_at(self.stored(), &change, last_dot, time, &mut object)?
        };
        for other in others {
            // With the token, readers would take the values for attempts of one write.
            let (value, expiry) = (Some(other.bytes), other.expiry);
            let change =
                Change { value, ttl: self.write.ttl, ..Change::default().with_expiry(expiry) };
            let stored = std::mem::take(&mut object);
            applied = update::apply_at(Some(&stored), &change, last_dot, time, &mut object)?;
            if object.len() > self.write.max_value_bytes {
                return Err(MutationError::TooLarge.into());
            }
        }
        into.extend_from_slice(&object);
        let context = ObjectRef::decode(&object)?.context();
        // Clients check their clocks against the timestamp in a reply.
        let hlc = applied.hlc.max(self.stamp.to_hlc());
        Ok(AppliedChange { context, hlc, result: None, ..applied })
    }

    /// Only touches an equal value. A value remembers its removed counters for a while, so each
    /// repetition of an import would make it larger.
    fn plan_replacement(
        &self,
        new: &RecordValue<'_>,
    ) -> Result<Vec<Option<Mutation>>, MutationError> {
        // A touch cannot return to the keyspace's time to live.
        let can_touch = new.expiry.is_some()
            || (self.write.ttl.is_none() && self.find_expiry() == Some(Expiry::NEVER));
        if can_touch && matches!(&self.values[..], [(_, Some(old))] if old.encode() == new.bytes) {
            return Ok(vec![Some(MutationOp::Touch.into())]);
        }
        let creation = data_types::plan_creation(new.bytes)?.into_iter().map(Some);
        Ok(self.stored().map(|_| None).into_iter().chain(creation).collect())
    }

    fn find_newest(&self) -> Option<&(SiblingRef<'a>, Option<TypedValue>)> {
        self.values.iter().max_by_key(|(sibling, typed)| {
            (!matches!(typed, Some(TypedValue::Counter(_))), sibling.hlc)
        })
    }

    /// The client starts with the same draft, from the values in its reply.
    fn start_draft(&self) -> Draft {
        let Some((sibling, typed)) = self.find_newest() else { return Draft::default() };
        let chosen = typed
            .as_ref()
            .and_then(|_| data_types::find_concurrent_expiry(&self.object, self.now_millis()));
        let value = typed.clone().unwrap_or_else(|| {
            let sum = self
                .find_typed()
                .and_then(|_| add_later_increments(&self.object, sibling, self.now_millis()));
            TypedValue::Register(sum.unwrap_or_else(|| sibling.value.to_vec()))
        });
        let has_plain_value = self.values.iter().any(|(sibling, _)| !sibling.typed);
        Draft::new(value, chosen.unwrap_or(sibling.expiry), has_plain_value)
    }

    fn apply_batch(&self, bytes: &[u8], into: &mut Vec<u8>) -> Result<AppliedChange, ChangeError> {
        let mut batch = Batch::decode(bytes).ok_or(MutationError::Malformed)?;
        let is_moved = !seeded(Bug::LifetimeRunsWhileWaiting) && batch.move_to(self.now_millis());
        let mut applied = self.apply_steps(&batch, into)?;
        if is_moved {
            // The client runs the steps again, for which it needs their time.
            applied.result = Some(batch.now.cast_signed());
        }
        Ok(applied)
    }

    fn apply_steps(
        &self,
        batch: &Batch<'_>,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let mut draft = self.start_draft();
        for step in &batch.steps {
            // The client finds the error of a step by itself.
            let _ = draft.apply_step(step, batch.now);
        }
        self.check_expiry(draft.find_new_expiry(), batch.now)?;
        self.apply_draft(&draft, batch.steps.iter().any(|step| step.expiry.is_some()), into)
    }

    /// Also returns the reply. Appends nothing to `into` if the script has no effect.
    pub(super) fn apply_script(
        &self,
        call: &ScriptCall<'_>,
        into: &mut Vec<u8>,
    ) -> Result<(AppliedChange, Vec<u8>), ChangeError> {
        let runner = self.stamp.runner.ok_or(MutationError::Malformed)?;
        let mut draft = self.start_draft();
        if (call.form != ScriptForm::Command || call.source.is_empty())
            && can_be_partial(&self.object)
        {
            draft.leave_rest_in(&self.object, self.now_millis());
        }
        let input = ScriptInput {
            draft,
            now: self.stamp.clock.wall_micros,
            max_value_bytes: self.write.max_value_bytes,
            seed: xxh3_64(&self.write.token),
            bytes: self.write.body.len() + call.key.map_or(0, |_| self.object.as_bytes().len()),
        };
        let result = runner.run(call, input);
        let draft = result.draft.unwrap_or_default();
        let applied = self.apply_draft(&draft, result.has_expiry, into)?;
        Ok((applied, result.reply))
    }

    /// `has_expiry`: a step has named one.
    fn apply_draft(
        &self,
        draft: &Draft,
        has_expiry: bool,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let expiry = draft.find_new_expiry();
        match draft.build_write()? {
            None => Ok(self.skip_write()),
            Some(DraftWrite::Single(action)) => self.apply_action(action, expiry, into),
            Some(DraftWrite::Typed(mut parts)) => {
                let is_default = !has_expiry
                    && self.find_newest().is_some_and(|(number, _)| {
                        has_default_expiry(&self.object, number, self.write.ttl)
                    });
                let change = self.build_change(expiry.filter(|_| !is_default));
                let conversion = self.prepare_conversion(draft, &mut parts)?;
                let parts = (&parts[..], conversion);
                data_types::apply_parts(self.object, &change, parts, self.describe_issuer(), into)
            }
        }
    }

    /// The draft starts at the number plus the increments beside it; the counter at the number alone.
    fn prepare_conversion(
        &self,
        draft: &Draft,
        parts: &mut [Option<Mutation>],
    ) -> Result<Option<Conversion>, MutationError> {
        let number = self.find_newest().and_then(|(it, _)| Some((it, Origin::of(it)?)));
        let (Some(start), Some((number, mut origin))) = (draft.converted(), number) else {
            return Ok(None);
        };
        let mut retains_after = None;
        if self.find_typed().is_some() {
            let assignment = Some(Mutation::assign(start.to_string()));
            // Beyond 64 bits, number and increments would not add up to the client's result.
            let sum = sum_number(&self.object, number, self.now_millis());
            let is_exact = sum.is_none_or(|sum| sum == start.into());
            let part = parts.iter_mut().find(|part| is_exact && **part == assignment);
            *part.ok_or(MutationError::Overflow)? = Some(Mutation::assign(number.value));
            retains_after = Some(number.hlc);
        }
        if draft.is_touched() {
            origin.hlc = self.stamp.to_hlc().max(Hlc(self.object.latest_hlc().0.saturating_add(1)));
        }
        Ok(Some(Conversion { origin, written: number.hlc, retains_after }))
    }

    fn describe_issuer(&self) -> (Issuer, Surroundings) {
        let (last_dot, wall_micros) = (self.stamp.last_dot, self.stamp.clock.wall_micros);
        let now = self.stamp.to_hlc();
        let Write { max_value_bytes, can_have_imports, surroundings, .. } = *self.write;
        let issuer = Issuer { last_dot, now, max_value_bytes, can_have_imports };
        let surroundings = Surroundings { wall_micros, can_have_expired: true, ..surroundings };
        (issuer, surroundings)
    }

    /// Unless it has a context, the write has seen all of the object, so timestamps decide nothing.
    fn apply_change(
        &self,
        change: Change<'_>,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let (stored, wall_micros) = (self.stored(), self.stamp.clock.wall_micros);
        let class = WriteClass::of(stored, &change);
        let find_seen = || change.context.cloned().unwrap_or_else(|| self.object.context());
        let mut seen;
        let change = match class {
            WriteClass::Typed | WriteClass::Restore => change,
            WriteClass::Touch => {
                seen = find_seen();
                Change { context: Some(&seen), ..change.with_if_unchanged(self.stamp.must_reserve) }
            }
            WriteClass::Plain => {
                seen = find_seen();
                // The client may have read a plain write that has no majority yet.
                seen.merge(&self.write.context);
                if seeded(Bug::ClockOrdersConditions)
                    && self.object.latest_hlc().micros() > wall_micros
                {
                    seen = Default::default();
                }
                Change { context: Some(&seen), ..change }
            }
        };
        let author =
            Author { last_dot: self.stamp.last_dot, now: self.stamp.to_hlc(), wall_micros };
        let applied = class.apply((stored, &change), author, || self.describe_issuer(), into)?;
        if class == WriteClass::Plain {
            applied.check_size(&change, into.len(), self.write.max_value_bytes)?;
        }
        Ok(applied)
    }
}
