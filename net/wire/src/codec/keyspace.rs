//! KEYSPACE: creates, alters, drops and lists keyspaces.
//!
//! Settings are pairs of text, so a node can store and forward settings that it does not know.

use coronet_model::KeyspaceId;
use coronet_model::bytes::Reader;

use super::{DecodeError, expect_end, read_u16_bytes, write_u16_bytes};

/// Most settings of one keyspace.
pub const MAX_SETTINGS: usize = 96;
/// Most keyspaces in one reply.
const MAX_LISTED_KEYSPACES: usize = 1100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum KeyspaceAction {
    /// Creates a keyspace. Settings not given get their defaults.
    Create = 1,
    /// Lists the named keyspace, or all if the name is empty.
    List = 2,
    /// Changes the given settings only. An empty value restores the default.
    Alter = 3,
    /// Deletes a keyspace with its data, and retires its name.
    Drop = 4,
}

impl KeyspaceAction {
    fn from_u8(number: u8) -> Option<Self> {
        [Self::Create, Self::List, Self::Alter, Self::Drop]
            .into_iter()
            .find(|action| *action as u8 == number)
    }
}

/// The body of a KEYSPACE request: action u8, name (u16 length, UTF-8), settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyspaceRequest<'a> {
    pub action: KeyspaceAction,
    pub name: &'a str,
    pub settings: Settings<'a>,
}

impl<'a> KeyspaceRequest<'a> {
    pub(super) fn write(&self, body: &mut Vec<u8>) {
        body.push(self.action as u8);
        write_u16_bytes(body, |body| body.extend_from_slice(self.name.as_bytes()));
        body.extend_from_slice(self.settings.0);
    }

    pub(super) fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let action = reader.u8().ok_or(DecodeError::Truncated("action"))?;
        let action =
            KeyspaceAction::from_u8(action).ok_or(DecodeError::OutOfBounds("keyspace action"))?;
        let name = read_text(&mut reader, "keyspace name")?;
        let settings = Settings::read(&mut reader)?;
        expect_end(&reader)?;
        Ok(Self { action, name, settings })
    }
}

/// Encoded settings: count u16; per setting its name and value, each u16 length and UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings<'a>(&'a [u8]);

impl<'a> Settings<'a> {
    pub const NONE: Settings<'static> = Settings(&[0, 0]);

    /// Encodes settings into `buffer`, which it clears first. Drops all beyond [`MAX_SETTINGS`].
    pub fn encode<'s>(
        settings: impl IntoIterator<Item = (&'s str, &'s str)>,
        buffer: &'a mut Vec<u8>,
    ) -> Self {
        buffer.clear();
        write_settings(settings, buffer);
        Settings(buffer)
    }

    /// Pairs of name and value.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let mut reader = Reader::new(self.0);
        let count = reader.u16().unwrap_or_default();
        (0..count).map_while(move |_| {
            let name = read_text(&mut reader, "setting").ok()?;
            Some((name, read_text(&mut reader, "setting").ok()?))
        })
    }

    /// Checks the settings at the front of `reader` and consumes them.
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let start = reader.rest();
        let count = reader.u16().ok_or(DecodeError::Truncated("settings"))?;
        if usize::from(count) > MAX_SETTINGS {
            return Err(DecodeError::OutOfBounds("number of settings"));
        }
        for _ in 0..count * 2 {
            read_text(reader, "setting")?;
        }
        Ok(Settings(&start[..start.len() - reader.len()]))
    }
}

fn write_settings<'s>(settings: impl IntoIterator<Item = (&'s str, &'s str)>, into: &mut Vec<u8>) {
    let at = into.len();
    into.extend_from_slice(&[0; 2]);
    let mut count = 0_u16;
    for (name, value) in settings.into_iter().take(MAX_SETTINGS) {
        write_u16_bytes(into, |into| into.extend_from_slice(name.as_bytes()));
        write_u16_bytes(into, |into| into.extend_from_slice(value.as_bytes()));
        count += 1;
    }
    into[at..at + 2].copy_from_slice(&count.to_le_bytes());
}

fn read_text<'a>(reader: &mut Reader<'a>, what: &'static str) -> Result<&'a str, DecodeError> {
    std::str::from_utf8(read_u16_bytes(reader, what)?).map_err(|_| DecodeError::Text(what))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyspaceInfo {
    /// Derived from the name.
    pub id: KeyspaceId,
    /// Version of the definition; 0 for the default keyspace until it is altered.
    pub version: u64,
    /// 1 to 128 letters, digits, `_`, `-` and `.`.
    pub name: String,
    /// Pairs of name and value.
    pub settings: Vec<(String, String)>,
}

/// The body of a KEYSPACE reply: count u16; per keyspace id u32, version u64, name (u16 length,
/// UTF-8), settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyspaceReply {
    /// The listed keyspaces, or the one that was created, altered or dropped.
    pub keyspaces: Vec<KeyspaceInfo>,
}

impl KeyspaceReply {
    pub fn write(&self, body: &mut Vec<u8>) {
        let listed = self.keyspaces.len().min(MAX_LISTED_KEYSPACES);
        body.extend_from_slice(&(listed as u16).to_le_bytes()); // at most 1100
        for keyspace in self.keyspaces.iter().take(listed) {
            body.extend_from_slice(&keyspace.id.0.to_le_bytes());
            body.extend_from_slice(&keyspace.version.to_le_bytes());
            write_u16_bytes(body, |body| body.extend_from_slice(keyspace.name.as_bytes()));
            let settings = keyspace.settings.iter();
            write_settings(settings.map(|(name, value)| (name.as_str(), value.as_str())), body);
        }
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let count = usize::from(reader.u16().ok_or(DecodeError::Truncated("keyspaces"))?);
        if count > MAX_LISTED_KEYSPACES {
            return Err(DecodeError::OutOfBounds("number of keyspaces"));
        }
        let mut keyspaces = Vec::new();
        for _ in 0..count {
            let id = reader.u32().ok_or(DecodeError::Truncated("keyspace"))?;
            let version = reader.u64().ok_or(DecodeError::Truncated("keyspace"))?;
            let name = read_text(&mut reader, "keyspace name")?.to_owned();
            let settings = Settings::read(&mut reader)?;
            let settings = settings.iter().map(|(a, b)| (a.to_owned(), b.to_owned())).collect();
            keyspaces.push(KeyspaceInfo { id: KeyspaceId(id), version, name, settings });
        }
        expect_end(&reader)?;
        Ok(Self { keyspaces })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn requests_and_replies_round_trip_and_truncation_is_detected(
            action in 1_u8..4, name in "\\PC{0,20}",
            settings in prop::collection::vec(("\\PC{0,10}", "\\PC{0,30}"), 0..8),
            id: u32, version: u64, cut: prop::sample::Index,
        ) {
            let pairs = settings.iter().map(|(a, b)| (a.as_str(), b.as_str()));
            let mut buffer = Vec::new();
            let mut body = Vec::new();
            let request = KeyspaceRequest {
                action: KeyspaceAction::from_u8(action).unwrap(),
                name: &name,
                settings: Settings::encode(pairs.clone(), &mut buffer),
            };
            request.write(&mut body);
            prop_assert_eq!(KeyspaceRequest::decode(&body), Ok(request));
            prop_assert!(request.settings.iter().eq(pairs));
            prop_assert!(KeyspaceRequest::decode(&body[..cut.index(body.len())]).is_err());
            let info = KeyspaceInfo { id: KeyspaceId(id), version, name, settings };
            let reply = KeyspaceReply { keyspaces: vec![info.clone(), info] };
            let mut body = Vec::new();
            reply.write(&mut body);
            prop_assert_eq!(KeyspaceReply::decode(&body), Ok(reply));
            prop_assert!(KeyspaceReply::decode(&body[..cut.index(body.len())]).is_err());
        }

        #[test]
        fn arbitrary_bytes_decode_canonically_or_fail(
            body in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            let _ = KeyspaceReply::decode(&body);
            if let Ok(request) = KeyspaceRequest::decode(&body) {
                let mut reencoded = Vec::new();
                request.write(&mut reencoded);
                prop_assert_eq!(reencoded, body);
            }
        }
    }

    #[test]
    fn too_many_settings_are_refused() {
        let mut body = vec![1, 0, 0];
        body.extend_from_slice(&(MAX_SETTINGS as u16 + 1).to_le_bytes());
        let error = KeyspaceRequest::decode(&body).unwrap_err();
        assert_eq!(error, DecodeError::OutOfBounds("number of settings"));
    }
}
