//! All values of a key, which an import stores in one write (decision 0089).

use crate::Expiry;
use crate::bytes::{Reader, read_optional, read_string, write_optional, write_string};
use crate::causality::update::MAX_WRITE_SIBLINGS;

/// A record is a count u8 and its values, the newest last. Each is typed u8, has expiry u8, expiry
/// u64, and its bytes after their length u32. Only the first may be typed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordValue<'a> {
    /// The bytes are an encoded [`TypedValue`](crate::data_types::TypedValue).
    pub is_typed: bool,
    /// `None` leaves it to the keyspace.
    pub expiry: Option<Expiry>,
    pub bytes: &'a [u8],
}

impl<'a> RecordValue<'a> {
    pub fn encode_all(values: &[Self]) -> Vec<u8> {
        let mut record = vec![u8::try_from(values.len()).unwrap_or(u8::MAX)];
        for value in values {
            record.push(value.is_typed.into());
            write_optional(value.expiry.map(|expiry| expiry.0), &mut record);
            write_string(value.bytes, &mut record);
        }
        record
    }

    pub fn decode_all(record: &'a [u8]) -> Option<Vec<Self>> {
        let mut reader = Reader::new(record);
        let count = usize::from(reader.u8()?);
        let values = (0..count).map(|index| {
            let is_typed = reader.u8().filter(|flag| *flag <= u8::from(index == 0))? == 1;
            let expiry = read_optional(&mut reader)?.map(Expiry);
            Some(RecordValue { is_typed, expiry, bytes: read_string(&mut reader)? })
        });
        let values = values.collect::<Option<_>>()?;
        (reader.is_empty() && (1..=MAX_WRITE_SIBLINGS).contains(&count)).then_some(values)
    }
}
