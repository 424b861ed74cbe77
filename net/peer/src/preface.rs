//! The bytes of a [`Preface`], which precede the context of a write. No context begins with 255.
//!
//! Format: 255, repetition u8 (plus 128 after a lookup), the note as a byte string, count u8 and
//! that many objects as byte strings. An empty preface takes no bytes.

use coronet_ring::bytes::{Reader, read_string};
use coronet_ring::causality::repetition::Repetition;
use coronet_ring::rpc::{Note, Preface};

use super::fields::{write_bytes, write_sized};

const TAG: u8 = 255;
const FLAG_INFORMED: u8 = 128;

pub(super) fn write_preface(preface: &Preface, into: &mut Vec<u8>) {
    if *preface == Preface::default() {
        return;
    }
    let repetition = preface.repetition.map_or(0, |repetition| repetition as u8);
    into.extend([TAG, repetition | if preface.is_informed { FLAG_INFORMED } else { 0 }]);
    write_sized(0, into, |into| {
        preface.note.iter().for_each(|it| Note::after_first_step(it.first_step()).write(into));
    });
    let count = u8::try_from(preface.copies.len()).unwrap_or(u8::MAX);
    into.push(count);
    preface.copies.iter().take(count.into()).for_each(|copy| write_bytes(copy, into));
}

/// Also returns the client's context; `None` if the preface is malformed.
pub(super) fn split_preface(bytes: &[u8]) -> Option<(Preface, &[u8])> {
    let Some(rest) = bytes.strip_prefix(&[TAG]) else { return Some((Preface::default(), bytes)) };
    let mut reader = Reader::new(rest);
    let flags = reader.u8()?;
    let repetition = match flags & !FLAG_INFORMED {
        0 => None,
        1 => Some(Repetition::Failover),
        2 => Some(Repetition::Retry),
        3 => Some(Repetition::GivenToken),
        _ => return None,
    };
    let note = match read_string(&mut reader)? {
        [] => None,
        note => Some(Box::new(Note::after_first_step(Note::decode(note)?.first_step).into())),
    };
    let copies = (0..reader.u8()?).map(|_| read_string(&mut reader).map(<[u8]>::to_vec));
    let copies = copies.collect::<Option<_>>()?;
    let is_informed = flags & FLAG_INFORMED != 0;
    Some((Preface { repetition, note, copies, is_informed }, reader.rest()))
}
