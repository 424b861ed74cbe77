//! A bounds-checked reader. All formats are decoded through it, so a length from outside is never
//! used as an index.

/// Reads little-endian values from the front of a slice. Returns `None`, and consumes nothing,
/// when too few bytes are left.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Bytes not read yet.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.rest.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub fn take(&mut self, n: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.rest.split_at_checked(n)?;
        self.rest = rest;
        Some(head)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(*head)
    }

    #[inline]
    pub fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    #[inline]
    pub fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    #[inline]
    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline]
    pub fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline]
    pub fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }
}

pub fn write_u64(number: u64, into: &mut Vec<u8>) {
    into.extend_from_slice(&number.to_le_bytes());
}

/// A length u32, then the bytes.
pub fn write_string(bytes: &[u8], into: &mut Vec<u8>) {
    into.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // messages are far below 4 GiB
    into.extend_from_slice(bytes);
}

pub fn read_string<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = reader.u32()?;
    reader.take(len as usize)
}

pub fn write_optional(number: Option<u64>, into: &mut Vec<u8>) {
    into.push(number.is_some().into());
    write_u64(number.unwrap_or_default(), into);
}

pub fn read_optional(reader: &mut Reader<'_>) -> Option<Option<u64>> {
    Some((reader.u8()? != 0).then_some(reader.u64()?))
}

/// A string, which is empty for `None`.
pub fn write_object(object: Option<&[u8]>, into: &mut Vec<u8>) {
    write_string(object.unwrap_or_default(), into);
}

pub fn read_object(reader: &mut Reader<'_>) -> Option<Option<Vec<u8>>> {
    read_string(reader).map(|bytes| (!bytes.is_empty()).then(|| bytes.to_vec()))
}

/// A length u16, then the text.
pub fn write_text(text: &str, into: &mut Vec<u8>) {
    into.extend_from_slice(&(text.len() as u16).to_le_bytes()); // at most 256
    into.extend_from_slice(text.as_bytes());
}

pub fn read_text(reader: &mut Reader<'_>, max_len: usize) -> Option<String> {
    let len = usize::from(reader.u16()?);
    let bytes = reader.take(len).filter(|_| len <= max_len)?;
    std::str::from_utf8(bytes).ok().map(str::to_owned)
}

/// Says which release wrote data of another format version, and what to do. Follows "has".
pub fn describe_version(found: u32, supported: u32) -> String {
    let advice = match found < supported {
        true => {
            "an older release wrote it: start coronetd on its data directory to convert it (see \
             docs/UPGRADING.md)"
        }
        false => "a newer release wrote it: upgrade coronetd",
    };
    format!("format version {found}, this release reads version {supported}; {advice}")
}

/// Like [`describe_version`], for a context, cursor or feed position that a client has sent.
pub fn describe_token_version(found: u8, supported: u8) -> String {
    let advice = match found < supported {
        true => "an older build issued it: request a new one",
        false => "a newer release issued it: send it to an upgraded node, or request a new one",
    };
    format!("format version {found}, this release reads version {supported}; {advice}")
}

pub fn write_list<T>(items: &[T], into: &mut Vec<u8>, write: impl Fn(&T, &mut Vec<u8>)) {
    into.extend_from_slice(&(items.len() as u16).to_le_bytes()); // at most MAX_NODES
    items.iter().for_each(|item| write(item, into));
}

pub fn read_list<T>(
    reader: &mut Reader<'_>,
    max_len: usize,
    read: impl Fn(&mut Reader<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let count = usize::from(reader.u16()?);
    // An item has at least 4 bytes, which bounds the allocation by the size of the message.
    if count > max_len || count * 4 > reader.len() {
        return None;
    }
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(read(reader)?);
    }
    Some(items)
}

pub fn read_bool(reader: &mut Reader<'_>) -> Option<bool> {
    match reader.u8()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_read_consumes_nothing() {
        let mut reader = Reader::new(&[1, 2, 3]);
        assert_eq!(reader.u32(), None);
        assert_eq!(reader.u16(), Some(0x0201));
        assert_eq!(reader.take(2), None);
        assert_eq!(reader.u8(), Some(3));
        assert!(reader.is_empty());
        assert_eq!(reader.u8(), None);
    }
}
