//! Data types that merge by themselves: counter, add-wins set, register, and maps of all four.
//!
//! A typed value is an ordinary object whose siblings are flagged as typed. Each of them holds a
//! whole *state*: the version vector of its write, and one entry per member, register or increment,
//! under its path and the dot of the write that made it.
//!
//! * **Write** ([`apply`]): the issuing replica merges the states of its siblings, applies the
//!   [`Mutation`], and stores the result as one sibling that supersedes them. A state without a
//!   value is a tombstone. Of a large set or map it decodes only the entries that it needs (`splice`).
//! * **Replicate**: objects merge as always, without decoding the states. Concurrent mutations
//!   leave one sibling per issuing replica.
//! * **Read** ([`read_value`]): merges the states. An entry survives unless another state has seen
//!   its dot and lacks it: the rule for siblings, one level down. A read of some members merges only
//!   their entries ([`ExcerptCutter`]).
//!
//! A state has *receipts* of recent mutations. By them a replica recognizes a retry, and a merge
//! recognizes *twins*: one mutation that two replicas have applied. Increments without a receipt
//! are folded into one *share* per actor. A *consolidation* moves the entries of many actors under
//! one dot.
//!
//! Invariants: only the touch of a plain value revises a sibling ([`conversion`]), and copies that
//! have seen the same writes have the same bytes. The vector of an object retains every actor that
//! has an entry. Of twin increments, all replicas count the same one.

mod codec;
mod consolidation;
pub mod conversion;
mod creation;
mod entry_index;
mod excerpt;
mod joined;
mod lifetime;
mod mutation;
mod notes;
pub mod numbers;
mod outline;
mod path;
mod receipts;
mod removal;
mod selection;
mod shares;
mod splice;
mod state;
mod value;
mod write;

#[cfg(test)]
mod tests;

pub use creation::plan_creation;
pub use excerpt::{ExcerptCutter, cut_part};
pub use mutation::{MAX_PATH_FIELDS, MAX_TYPED_BYTES, Mutation, MutationError, MutationOp};
pub use numbers::add_later_increments;
pub use outline::Outline;
pub use receipts::MAX_RECEIPTS;
pub use removal::can_lack_read_increments;
pub(crate) use removal::has_earlier_targets;
pub use selection::Selection;
pub use value::{DataType, Elements, TypedValue};
pub use write::apply_parts;
pub use write::{AppliedGroup, apply_together, can_apply_together};
pub use write::{Issuer, Surroundings, apply, apply_at, apply_in, is_typed_write};

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use crate::causality::retired::{MAX_UNWORN_ACTORS, to_settled_mark};
use crate::{
    Actor, Conflicts, Dot, Expiry, Hlc, ObjectError, ObjectRef, SiblingRef, Token, select_visible,
};
use consolidation::Phase;
use state::TypedState;

/// The merged value of the typed siblings, if any. `now`: milliseconds since the Unix epoch.
pub fn read_value(object: &ObjectRef<'_>, now: u64) -> Result<Option<TypedValue>, ObjectError> {
    encode_value(object, now)?.as_deref().map(decode_value).transpose()
}

/// [`read_value`] as [`TypedValue::encode`] writes it.
pub fn encode_value(object: &ObjectRef<'_>, now: u64) -> Result<Option<Vec<u8>>, ObjectError> {
    let merge_states = || Ok(TypedState::load(object, now)?.encode_value());
    let value @ Some(_) = state::encode_single_state(object, now) else { return merge_states() };
    debug_assert!(merge_states().ok().is_none_or(|merged| merged == value));
    Ok(value)
}

fn decode_value(encoded: &[u8]) -> Result<TypedValue, ObjectError> {
    TypedValue::decode(encoded).ok_or(ObjectError::Malformed)
}

/// [`read_value`], but a set or a map may lack what is not selected. It is absent only if the whole
/// value is, and says nothing about other members or fields that it has.
pub fn read_part(
    object: &ObjectRef<'_>,
    now: u64,
    selection: &Selection<'_>,
) -> Result<Option<TypedValue>, ObjectError> {
    let Some(prefixes) = selection.find_prefixes() else {
        let sample = ExcerptCutter::new(0).cut(0, object.as_bytes(), selection);
        return read_value(&sample.as_deref().map_or(Ok(*object), ObjectRef::decode)?, now);
    };
    let load = || TypedState::load_for(object, now, prefixes.iter().copied());
    let first = prefixes.is_empty().then(|| splice::encode_first_entry(object, now)).flatten();
    debug_assert!(first.is_none() || load().ok().is_none_or(|state| state.has_value(&[])));
    let encoded = match first {
        Some(first) => Some(first),
        None => load()?.encode_value(),
    };
    encoded.as_deref().map(decode_value).transpose()
}

/// The expiry that a client has set, if concurrent siblings may not have it yet.
pub fn find_concurrent_expiry(object: &ObjectRef<'_>, now: u64) -> Option<Expiry> {
    let state = (object.len() > 1).then(|| TypedState::load(object, now))?.ok()?;
    state.expiry.map(|chosen| chosen.expiry)
}

/// When the newest write was applied. That of a mutation without effect is only in its receipt.
pub fn find_write_time(object: &ObjectRef<'_>) -> Hlc {
    let emptied = object.siblings().filter(|sibling| sibling.typed && sibling.tombstone);
    let states = emptied.filter_map(|sibling| codec::decode_state(sibling.value).ok());
    let receipts = states.flat_map(|state| state.receipts.by_dot.into_values());
    receipts.map(|receipt| receipt.hlc).fold(object.latest_hlc(), Hlc::max)
}

/// Encodes the value of a typed sibling again with other actors. `rename` must be injective.
pub fn rename_actors(
    state: &[u8],
    rename: impl Fn(Actor) -> Actor,
) -> Result<Vec<u8>, ObjectError> {
    Ok(codec::encode_state(&codec::decode_renamed_state(state, rename)?))
}

/// Like [`select_visible`], with the merged value beside a typed sibling. Omits that sibling if no
/// value is left.
pub fn read_siblings<'a>(
    object: &ObjectRef<'a>,
    conflicts: Conflicts,
    now: u64,
) -> Result<Vec<(SiblingRef<'a>, Option<TypedValue>)>, ObjectError> {
    read_selected(object, conflicts, now, None)
}

/// [`read_siblings`] with only a [part](read_part) of the typed value, if there is a selection.
pub fn read_selected<'a>(
    object: &ObjectRef<'a>,
    conflicts: Conflicts,
    now: u64,
    selection: Option<&Selection<'_>>,
) -> Result<Vec<(SiblingRef<'a>, Option<TypedValue>)>, ObjectError> {
    let read =
        || selection.map_or_else(|| read_value(object, now), |it| read_part(object, now, it));
    let mut siblings = Vec::new();
    for sibling in select_visible(object, conflicts, now) {
        if !sibling.typed {
            siblings.push((sibling, None));
        } else if let Some(value) = read()? {
            siblings.push((sibling, Some(value)));
        }
    }
    Ok(siblings)
}

pub(crate) fn has_receipt(object: &ObjectRef<'_>, token: &Token) -> bool {
    let typed = object.siblings().filter(|sibling| sibling.typed);
    let mut states = typed.filter_map(|sibling| codec::visit_state(sibling.value, |_, _| ()));
    states.any(|(state, _)| state.receipts.find_token(xxh3_64(token)).is_some())
}

/// The step of a consolidation that waits for the cycles of collection.
pub(crate) fn find_unsettled_step(object: &ObjectRef<'_>) -> Option<Dot> {
    object.vector_entries().nth(MAX_UNWORN_ACTORS)?;
    TypedState::load_for(object, 0, []).ok()?.find_unsettled_step(&object.vector())
}

/// The actors that have an entry in a typed sibling, or that its consolidation needs.
pub(crate) fn collect_actors(object: &ObjectRef<'_>) -> BTreeSet<Actor> {
    let mut actors = BTreeSet::new();
    for sibling in object.siblings().filter(|sibling| sibling.typed) {
        let visit = |_, (key, _): state::Entry<'_>| _ = actors.insert(key.dot.actor);
        let Some((state, _)) = codec::visit_state(sibling.value, visit) else { continue };
        if let Some(open) = state.consolidation.filter(|it| it.phase != Phase::Finished) {
            actors.insert(open.anchor.actor);
            actors.extend(open.list_waits().map(|wait| to_settled_mark(wait).actor));
        }
    }
    actors
}
