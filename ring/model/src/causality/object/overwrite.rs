//! A shortcut for the most common write: a blind one that replaces the only value of its key.
//!
//! It copies and patches the stored bytes. [`update`](crate::causality::update) is the definition,
//! and builds with assertions compare the two results.

use super::{DOT_BYTES, EXTENSIONS_AT, HEADER_BYTES, ObjectRef, VERSION, validate_context};
use crate::causality::context::MAX_VECTOR_ENTRIES;
use crate::causality::superseded::RecentTokens;
use crate::causality::update::{AppliedChange, Change, WriteTime};
use crate::extensions::ExtensionWriter;
use crate::{CausalContext, Dot};

/// `None` if the write needs the general path; nothing is appended then.
#[inline]
pub(in crate::causality) fn overwrite(
    stored: &[u8],
    change: &Change<'_>,
    last_dot: Dot,
    time: WriteTime,
    into: &mut Vec<u8>,
) -> Option<AppliedChange> {
    let object = ObjectRef::skim(stored).ok()?;
    let old = object.find_only_sibling().filter(|old| !old.repeated)?;
    if !object.dots.is_empty() || object.vector.len() >= MAX_VECTOR_ENTRIES * DOT_BYTES {
        return None;
    }
    validate_context(object.vector, &[]).ok()?;
    let actor = last_dot.actor;
    let position = object.vector_entries().take_while(|entry| entry.actor < actor).count();
    let (before, rest) = object.vector.split_at(position * DOT_BYTES);
    let own = rest.first_chunk().map(Dot::from_bytes).filter(|entry| entry.actor == actor);
    let after = if own.is_some() { &rest[DOT_BYTES..] } else { rest };
    let highest = own.map_or(0, |own| own.counter).max(last_dot.counter);
    let dot = Dot { actor, counter: highest.checked_add(1)? };
    let new = change.build_sibling(dot, old.hlc, time);
    if new.expiry < old.expiry || u32::try_from(new.value.len()).is_err() {
        return None;
    }
    let extensions = (object.extension_count, object.extensions);
    let tokens = RecentTokens::after_write(extensions, [&old, &new], change.is_later_than(&old))?;
    let start = into.len();
    into.reserve(stored.len() - old.value.len() + DOT_BYTES + new.max_encoded_len());
    let entries = (position + 1 + after.len() / DOT_BYTES) as u16; // at most `MAX_VECTOR_ENTRIES`
    into.extend_from_slice([VERSION.into(), 1, entries, 0].map(u16::to_le_bytes).as_flattened());
    into.extend_from_slice(before);
    dot.write(into);
    into.extend_from_slice(after);
    let vector = &into[start + HEADER_BYTES..];
    let context = CausalContext::new(ObjectRef { vector, ..object }.vector());
    new.write(into);
    tokens.write(ExtensionWriter::new(into, start + EXTENSIONS_AT));
    let (hlc, dot) = (new.hlc, Some(dot));
    Some(AppliedChange { context, hlc, is_retry: false, dot, siblings: 1, result: None })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::causality::update::{Attempt, apply_decoded};
    use crate::{Actor, Hlc};

    #[test]
    fn shortcut_equals_the_general_path_also_for_damaged_objects() {
        let (mut stored, mut now, mut shortcuts) = (Vec::new(), 1 << 50, 0);
        for step in 0..10_000_u64 {
            let draw = |salt: u64, limit| xxh3_64(&(step << 8 | salt).to_le_bytes()) % limit;
            now += [0, 1, 1000, 5000, 30_000_000, 70_000_000, 120_000_000][draw(0, 7) as usize];
            let token = [draw(1, 40) as u8; 16];
            let change = Change {
                value: (draw(2, 30) > 0).then_some(b"12"),
                token: (draw(4, 5) > 0).then_some(&token),
                attempt: Some(Attempt { first: now - draw(5, 3000), now, stable_point: 0 }),
                ttl: (step % 100 < 30).then(|| Duration::from_secs(100 + draw(6, 2))),
                ..Change::default().with_replace(draw(3, 30) > 0)
            };
            let last_dot = Dot::new(Actor(1 + draw(7, 3)), draw(8, step + 1));
            let time = WriteTime::new(Hlc::from_micros(now), now);
            let mut damaged = stored.clone();
            if let Some(byte) = damaged.get_mut(draw(9, 200) as usize) {
                *byte ^= 1 << draw(10, 8);
            }
            for base in [damaged, stored.clone()] {
                let (mut general, mut short) = (vec![7], vec![7]);
                let copy = (step % 100 > 0).then_some(&base[..]);
                let expected = apply_decoded(copy, &change, last_dot, time, &mut general);
                let copy = copy.filter(|_| change.is_overwrite());
                match copy.and_then(|copy| overwrite(copy, &change, last_dot, time, &mut short)) {
                    Some(applied) => assert_eq!((Ok(applied), &short), (expected, &general)),
                    None => assert_eq!(short, [7]),
                }
                shortcuts += usize::from(short.len() > 1);
                stored = general.split_off(1);
            }
        }
        assert!(shortcuts > 8000, "{shortcuts}");
    }
}
