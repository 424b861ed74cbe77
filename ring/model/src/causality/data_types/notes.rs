//! Notes: the parts of a state that release 4d45d51d does not know.
//!
//! Clients and tools of every release decode states, so a note is encoded as a removal that matches
//! no entry. Its dot has counter 0, its timestamp is 0, and its only prefix is the byte 0, a kind u8
//! and the fields. Its dots are the removal's vector, where a restore renames them.
//!
//! | kind | dots | fields |
//! |---|---|---|
//! | 1 lifetime | expired writes | born u64, written u64, ended by u64 |
//! | 2 border | the border | |
//! | 3 deduction | last removed increment | since u64, sum i128, timestamp u64, path |
//! | 4 consolidation | sealed writes | round u64, phase u8 |
//! | 5, 6, 7 | its anchor, its step, the last combined anchor | |
//! | 8 confirmation | that of its deduction | counter u64, path |
//! | 9 origin | that of the number, or none | timestamp u64, hash u64; with a dot, expiry u64 |
//! | 10 joined increment | its own | hash u64, timestamp u64, amount i64 |

use super::consolidation::{Consolidation, Phase};
use super::conversion::Origin;
use super::joined::JoinedIncrement;
use super::lifetime::Lifetime;
use super::shares::Deduction;
use super::state::{EntryKey, Removal, TypedState};
use crate::bytes::Reader;
use crate::{Dot, Expiry, Hlc, VersionVector};

const KIND_LIFETIME: u8 = 1;
const KIND_BORDER: u8 = 2;
const KIND_DEDUCTION: u8 = 3;
const KIND_CONSOLIDATION: u8 = 4;
const KIND_ANCHOR: u8 = 5;
const KIND_STEP: u8 = 6;
const KIND_COMBINED_AT: u8 = 7;
const KIND_CONFIRMATION: u8 = 8;
const KIND_ORIGIN: u8 = 9;
const KIND_JOINED: u8 = 10;

pub(super) struct Note {
    pub dots: VersionVector,
    pub prefix: Vec<u8>,
}

pub(super) fn list_notes(state: &TypedState<'_>) -> Vec<Note> {
    let mut notes = Vec::new();
    let mut push = |kind: u8, dots: &[Dot], fields: &[&[u8]]| {
        let prefix = [&[0, kind][..], &fields.concat()].concat();
        notes.push(Note { dots: dots.iter().copied().collect(), prefix });
    };
    let Lifetime { born, written, ref expired, ended_by } = state.lifetime;
    if written > 0 {
        let times = [born, written, ended_by.0].map(u64::to_le_bytes);
        push(KIND_LIFETIME, expired.entries(), &[times.as_flattened()]);
    }
    state.shares.borders.iter().for_each(|border| push(KIND_BORDER, &[*border], &[]));
    for (key, Deduction { since, sum, hlc }) in &state.shares.deductions {
        let fields = [&since.to_le_bytes()[..], &sum.to_le_bytes(), &hlc.0.to_le_bytes(), key.path];
        push(KIND_DEDUCTION, &[key.dot], &fields);
    }
    for (key, counter) in &state.shares.confirmations {
        push(KIND_CONFIRMATION, &[key.dot], &[&counter.to_le_bytes(), key.path]);
    }
    if let Some(it) = &state.consolidation {
        push(
            KIND_CONSOLIDATION,
            it.sealed.entries(),
            &[&it.round.to_le_bytes(), &[it.phase as u8]],
        );
        push(KIND_ANCHOR, &[it.anchor], &[]);
        push(KIND_STEP, &[it.step], &[]);
        push(KIND_COMBINED_AT, it.combined_at.as_slice(), &[]);
    }
    if let Some(Origin { hlc, hash, sibling }) = state.origin {
        let (dot, expiry) = sibling.map(|(dot, expiry)| (dot, expiry.0.to_le_bytes())).unzip();
        push(
            KIND_ORIGIN,
            dot.as_slice(),
            &[&hlc.0.to_le_bytes(), &hash.to_le_bytes(), expiry.as_slice().as_flattened()],
        );
        for (dot, JoinedIncrement { hash, hlc, amount }) in &state.joined {
            let fields = [*hash, hlc.0, amount.cast_unsigned()].map(u64::to_le_bytes);
            push(KIND_JOINED, &[*dot], &[fields.as_flattened()]);
        }
    }
    notes
}

/// Accepts the notes in any order, and skips unknown kinds. `None` if one is malformed.
pub(super) fn read_notes<'a>(notes: Vec<Removal<'a>>, state: &mut TypedState<'a>) -> Option<()> {
    let (mut round, mut anchor, mut step, mut combined_at) = (None, None, None, None);
    for Removal { seen: dots, prefixes, .. } in notes {
        let mut fields = Reader::new(prefixes.first()?.strip_prefix(&[0])?);
        let dot = dots.entries().first().copied();
        match fields.u8()? {
            KIND_LIFETIME => {
                let (born, written, ended_by) = (fields.u64()?, fields.u64()?, Hlc(fields.u64()?));
                state.lifetime = Lifetime { born, written, expired: dots, ended_by };
            }
            KIND_BORDER => state.shares.borders.extend(dot),
            KIND_DEDUCTION => {
                let deduction = Deduction {
                    since: fields.u64()?,
                    sum: fields.u128()?.cast_signed(),
                    hlc: Hlc(fields.u64()?),
                };
                let key = EntryKey { path: fields.rest(), dot: dot? };
                state.shares.deductions.insert(key, deduction);
            }
            KIND_CONFIRMATION => {
                let counter = fields.u64()?;
                let key = EntryKey { path: fields.rest(), dot: dot? };
                state.shares.confirmations.insert(key, counter);
            }
            KIND_CONSOLIDATION => round = Some((fields.u64()?, to_phase(fields.u8()?)?, dots)),
            KIND_ANCHOR => anchor = dot,
            KIND_STEP => step = dot,
            KIND_COMBINED_AT => combined_at = dot,
            KIND_ORIGIN => {
                let (hlc, hash) = (Hlc(fields.u64()?), fields.u64()?);
                state.origin =
                    Some(Origin { hlc, hash, sibling: dot.zip(fields.u64().map(Expiry)) });
            }
            KIND_JOINED => {
                let (hash, hlc) = (fields.u64()?, Hlc(fields.u64()?));
                let amount = fields.u64()?.cast_signed();
                state.joined.insert(dot?, JoinedIncrement { hash, hlc, amount });
            }
            _ => {}
        }
    }
    if let Some((round, phase, sealed)) = round {
        state.consolidation =
            Some(Consolidation { round, phase, anchor: anchor?, step: step?, sealed, combined_at });
    }
    Some(())
}

fn to_phase(number: u8) -> Option<Phase> {
    let all = [Phase::Proposed, Phase::Combined, Phase::Finished];
    all.into_iter().find(|phase| *phase as u8 == number)
}
