//! The *head* of an object: everything but its value. A dot names one value, so copies with equal
//! heads are equal, and comparing them takes the same time for any size.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::sibling::measure_head;
use super::{ObjectRef, SiblingRef};

impl ObjectRef<'_> {
    /// An object with several siblings is hashed whole, except for typed values.
    #[inline]
    pub fn hash_head(&self) -> u64 {
        if self.count != 1 {
            return self.hash_without_states();
        }
        let before = self.bytes.len() - self.siblings.len() + measure_head(self.siblings);
        xxh3_64_with_seed(self.extensions, xxh3_64(&self.bytes[..before]))
    }

    /// The encoded object with an empty value; `None` unless it has one sibling.
    pub fn without_value(&self) -> Option<Vec<u8>> {
        Some(self.with_only_sibling(&SiblingRef { value: &[], ..self.find_only_sibling()? }))
    }

    /// This object, which has one sibling, encoded with another value in that.
    pub(crate) fn with_only_sibling(&self, only: &SiblingRef<'_>) -> Vec<u8> {
        let start = &self.bytes[..self.bytes.len() - self.siblings.len()];
        let mut bytes =
            Vec::with_capacity(start.len() + only.max_encoded_len() + self.extensions.len());
        bytes.extend_from_slice(start);
        only.write(&mut bytes);
        bytes.extend_from_slice(self.extensions);
        bytes
    }

    fn hash_without_states(&self) -> u64 {
        let mut siblings = self.siblings();
        let (mut hash, mut start) = (0, 0);
        while let Some(typed) = siblings.find(|sibling| sibling.typed) {
            let end = self.bytes.len() - siblings.reader.len();
            hash = xxh3_64_with_seed(&self.bytes[start..end - typed.value.len()], hash);
            start = end;
        }
        xxh3_64_with_seed(&self.bytes[start..], hash)
    }
}

/// [`ObjectRef::hash_head`] of an encoded object. A missing copy is the empty object.
#[inline]
pub fn hash_head(copy: Option<&[u8]>) -> u64 {
    let bytes = copy.unwrap_or_default();
    ObjectRef::skim(bytes).map_or_else(|_| xxh3_64(bytes), |object| object.hash_head())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::tests::write_object;
    use crate::causality::update::Change;
    use crate::{Actor, Dot, Hlc};

    #[test]
    fn every_byte_but_those_of_the_value_changes_the_hash() {
        let mut object = None;
        for step in 1..4 {
            let token = [step; 16];
            let value = Some(&b"value"[..]);
            let change =
                Change { value, token: Some(&token), ..Change::default().with_replace(true) };
            let now = Hlc::from_micros(step.into());
            object = Some(write_object(object.as_deref(), &change, Dot::new(Actor(1), 0), now));
        }
        let object = object.unwrap();
        let ignored = (0..object.len()).filter(|at| {
            let mut changed = object.clone();
            changed[*at] ^= 1;
            hash_head(Some(&changed)) == hash_head(Some(&object))
        });
        assert_eq!(ignored.map(|at| object[at]).collect::<Vec<_>>(), b"value");
        assert_eq!(hash_head(None), ObjectRef::default().hash_head());
    }
}
