//! The user and password in a HELLO.

use std::fmt;

use coronet_model::bytes::Reader;

use super::{DecodeError, read_u16_bytes, write_u16_bytes};

/// Longest user name, and longest password.
pub const MAX_CREDENTIAL_BYTES: usize = 255;

/// User (u16 length, UTF-8), then password (u16 length, bytes).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Credentials<'a> {
    pub user: &'a str,
    pub password: &'a [u8],
}

impl<'a> Credentials<'a> {
    pub fn new(user: &'a [u8], password: &'a [u8]) -> Result<Self, DecodeError> {
        if user.len().max(password.len()) > MAX_CREDENTIAL_BYTES {
            return Err(DecodeError::OutOfBounds("length of the user or password"));
        }
        let user = std::str::from_utf8(user).map_err(|_| DecodeError::Text("user"))?;
        Ok(Credentials { user, password })
    }

    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let user = read_u16_bytes(reader, "user")?;
        Credentials::new(user, read_u16_bytes(reader, "password")?)
    }

    pub(super) fn write(&self, body: &mut Vec<u8>) {
        write_u16_bytes(body, |body| body.extend_from_slice(self.user.as_bytes()));
        write_u16_bytes(body, |body| body.extend_from_slice(self.password));
    }
}

impl fmt::Debug for Credentials<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Owned [`Credentials`].
#[derive(Clone, PartialEq, Eq)]
pub struct CredentialsBuf {
    pub user: String,
    pub password: Vec<u8>,
}

impl CredentialsBuf {
    pub fn as_credentials(&self) -> Credentials<'_> {
        Credentials { user: &self.user, password: &self.password }
    }
}

impl fmt::Debug for CredentialsBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_credentials().fmt(f)
    }
}
