//! The file of users: a TOML table per user with `grants`, and `password` or `certificate = true`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use toml::{Table, Value};

use super::password::is_valid_hash;
use crate::node::access::{Grant, User, Users};

/// The longest common name of a certificate.
const MAX_NAME_BYTES: usize = 64;

#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot use {}: {cause}; `coronet user` writes this file", path.display())]
pub struct UsersFileError {
    path: PathBuf,
    cause: String,
}

pub fn read_users(path: &Path) -> Result<Users, UsersFileError> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    let users = text.and_then(|text| parse_users(&text));
    users.map_err(|cause| UsersFileError { path: path.to_owned(), cause })
}

/// The error says what is wrong, without quoting a hash.
pub fn parse_users(text: &str) -> Result<Users, String> {
    let table: Table = text.parse().map_err(|error: toml::de::Error| error.message().to_owned())?;
    if table.is_empty() {
        return Err("it has no users, at least 1 is required".to_owned());
    }
    let mut users = Users::new();
    for (name, entry) in table {
        let user = parse_user(&name, &entry).map_err(|cause| format!("user {name:?}: {cause}"))?;
        users.insert(name, Arc::new(user));
    }
    Ok(users)
}

/// The alphabet is restricted, because user names become part of file names and HTTP authentication
/// ends them at a colon.
pub fn parse_name(name: &str) -> Result<String, String> {
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_name_byte) {
        return Ok(name.to_owned());
    }
    Err(format!("use a name of 1 to {MAX_NAME_BYTES} letters, digits and . _ - @"))
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-@".contains(&byte)
}

fn parse_user(name: &str, entry: &Value) -> Result<User, String> {
    let mut user = User { name: parse_name(name)?, ..User::default() };
    let mut has_certificate = false;
    for (key, value) in entry.as_table().ok_or("must be a table")? {
        match (key.as_str(), value) {
            ("certificate", Value::Boolean(is_set)) => has_certificate = *is_set,
            ("password", Value::String(hash)) if is_valid_hash(hash) => {
                user.password_hash = Some(hash.clone());
            }
            ("grants", Value::Array(grants)) => {
                user.grants = grants.iter().map(parse_grant).collect::<Result<_, _>>()?;
            }
            _ => {
                return Err(format!(
                    "{key:?} is invalid: use password (an Argon2id hash), certificate (true) and \
                     grants (a list)"
                ));
            }
        }
    }
    if has_certificate == user.password_hash.is_some() {
        return Err("needs either a password or certificate = true".to_owned());
    }
    Ok(user)
}

fn parse_grant(value: &Value) -> Result<Grant, String> {
    let text = value.as_str().ok_or("grants must be strings: put each in quotes")?;
    text.parse::<Grant>().map_err(|error| error.to_string())
}

pub fn format_users(users: &Users) -> String {
    let mut table = Table::new();
    for (name, user) in users {
        let grants: Vec<String> = user.grants.iter().map(Grant::to_string).collect();
        let mut entry = Table::new();
        entry.insert("grants".to_owned(), grants.into());
        match &user.password_hash {
            Some(hash) => entry.insert("password".to_owned(), hash.as_str().into()),
            None => entry.insert("certificate".to_owned(), true.into()),
        };
        table.insert(name.clone(), entry.into());
    }
    table.to_string()
}
