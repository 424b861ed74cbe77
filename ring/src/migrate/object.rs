//! Objects of formats 1 and 2. They lack extensions and the expiry of siblings, and format 1 also
//! lacks the number of single dots.

use crate::bytes::Reader;
use crate::causality::dot::DOT_BYTES;
use crate::{Expiry, ObjectError, ObjectRef};

const NEW_VERSION: u8 = 3;
const FLAG_TOMBSTONE: u8 = 1;
const FLAG_TOKEN: u8 = 2;
const FLAG_EXPIRY: u8 = 4;
const TOKEN_BYTES: usize = 16;

/// Appends the object in format 3. Every sibling gets `expiry`, that of the engine's entry, so the
/// object disappears as a whole when it would have.
pub fn convert_object(old: &[u8], expiry: Expiry, into: &mut Vec<u8>) -> Result<(), ObjectError> {
    let start = into.len();
    rewrite_object(&mut Reader::new(old), expiry, into).ok_or(ObjectError::Malformed)?;
    ObjectRef::decode(&into[start..]).map(drop)
}

fn rewrite_object(old: &mut Reader<'_>, expiry: Expiry, into: &mut Vec<u8>) -> Option<()> {
    let header = old.array::<2>()?;
    let siblings = old.u16()?;
    let entries = old.u16()?;
    let dots = match header {
        [1, 0] => 0,
        [2, 0] => old.u16()?,
        _ => return None,
    };
    into.extend_from_slice(&[NEW_VERSION, 0]);
    into.extend_from_slice([siblings, entries, dots].map(u16::to_le_bytes).as_flattened());
    into.extend_from_slice(old.take((usize::from(entries) + usize::from(dots)) * DOT_BYTES)?);
    for _ in 0..siblings {
        rewrite_sibling(old, expiry, into)?;
    }
    old.is_empty().then_some(())
}

fn rewrite_sibling(old: &mut Reader<'_>, expiry: Expiry, into: &mut Vec<u8>) -> Option<()> {
    let dot_and_timestamp = old.take(DOT_BYTES + 8)?;
    let flags = old.u8().filter(|flags| flags & !(FLAG_TOMBSTONE | FLAG_TOKEN) == 0)?;
    let len = old.u32()?;
    let token = old.take(if flags & FLAG_TOKEN == 0 { 0 } else { TOKEN_BYTES })?;
    let expires = expiry != Expiry::NEVER;
    into.extend_from_slice(dot_and_timestamp);
    into.push(if expires { flags | FLAG_EXPIRY } else { flags });
    into.extend_from_slice(&len.to_le_bytes());
    into.extend_from_slice(token);
    if expires {
        into.extend_from_slice(&expiry.0.to_le_bytes());
    }
    into.extend_from_slice(old.take(usize::try_from(len).ok()?)?);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, Dot, Hlc};

    /// Format 2: the vector has (7, 1), a single dot (9, 4) is the only sibling, with a token.
    fn encode_old_object() -> Vec<u8> {
        let numbers = [7_u64, 1, 9, 4, 9, 4, 1234].map(u64::to_le_bytes);
        let header = [2, 0, 1, 0, 1, 0, 1, 0];
        [&header, numbers.as_flattened(), &[FLAG_TOKEN, 2, 0, 0, 0], &[5; 16], b"hi"].concat()
    }

    #[test]
    fn single_dots_token_and_expiry_are_converted() {
        for expiry in [Expiry(99), Expiry::NEVER] {
            let mut new = Vec::new();
            convert_object(&encode_old_object(), expiry, &mut new).unwrap();
            let object = ObjectRef::decode(&new).unwrap();
            let dot = Dot { actor: Actor(9), counter: 4 };
            assert!(object.vector_entries().eq([Dot { actor: Actor(7), counter: 1 }]));
            assert!(object.dot_entries().eq([dot]));
            let siblings = object.siblings().map(|s| (s.dot, s.hlc, s.token, s.expiry, s.value));
            assert!(siblings.eq([(dot, Hlc(1234), Some(&[5; 16]), expiry, &b"hi"[..])]));
            assert_eq!(object.expiry(), expiry);
        }
    }

    #[test]
    fn object_of_another_length_or_version_is_refused() {
        let old = encode_old_object();
        let is_refused = |old: &[u8]| convert_object(old, Expiry::NEVER, &mut Vec::new()).is_err();
        assert!((0..old.len()).all(|len| is_refused(&old[..len])));
        assert!(is_refused(&[&old[..], &[0]].concat()));
        assert!(is_refused(&[&[3], &old[1..]].concat()));
    }
}
