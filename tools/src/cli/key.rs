//! Keys as arguments and as lines of output.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use coronet_text::decode_percent;

use crate::common::exit::CliError;

#[derive(Debug, clap::Args)]
pub struct KeyArg {
    /// Put `--` before a key that starts with a dash.
    #[arg(allow_negative_numbers = true)]
    pub key: OsString,
    /// Read %XX in the key as a byte, as `ls --escaped` prints it.
    #[arg(long, short)]
    escaped: bool,
}

impl KeyArg {
    pub fn to_bytes(&self) -> Result<Vec<u8>, CliError> {
        parse_key(&self.key, self.escaped)
    }
}

pub fn parse_key(text: &OsStr, is_escaped: bool) -> Result<Vec<u8>, CliError> {
    if !is_escaped {
        return Ok(text.as_bytes().to_vec());
    }
    decode_percent(text.as_bytes()).map(Vec::from).ok_or_else(|| {
        CliError::usage(format!("{text:?} has a % without two hex digits: write % itself as %25"))
    })
}

/// Leaves only bytes that neither a shell nor the argument parser interprets.
pub fn escape_key(key: &[u8], out: &mut Vec<u8>) {
    for (at, &byte) in key.iter().enumerate() {
        if byte.is_ascii_alphanumeric() || b"/:._".contains(&byte) || byte == b'-' && at > 0 {
            out.push(byte);
        } else {
            out.extend_from_slice(format!("%{byte:02x}").as_bytes());
        }
    }
}
