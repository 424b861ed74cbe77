//! The file of users: a TOML table per user with `grants`, and `password` or `certificate = true`.
//! While a password is being replaced, the user also has `old_password`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use coronet_net::text_file::{explain_syntax_error, find_line_number, read_text};
use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table};

use super::password::is_valid_hash;
use crate::node::access::{Grant, Password, User, Users};

/// The longest common name of a certificate.
const MAX_NAME_BYTES: usize = 64;

/// Offset in the file, and cause.
type Mistake = (usize, String);

#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot use {}: {cause}; `coronet user` writes this file", path.display())]
pub struct UsersFileError {
    path: PathBuf,
    cause: String,
}

pub fn read_users(path: &Path) -> Result<Users, UsersFileError> {
    let text = read_text(path).map_err(|error| error.to_string());
    let users = text.and_then(|text| parse_users(&text));
    users.map_err(|cause| UsersFileError { path: path.to_owned(), cause })
}

/// Reads the file for a running node. It may retain the grants without effect that the node has
/// started with, so that a revocation does not wait for their correction.
pub fn reload_users(path: &Path, current: &Users) -> Result<Users, UsersFileError> {
    let users = read_users(path)?;
    let known = list_void_grants(current);
    match list_void_grants(&users).into_iter().find(|found| !known.contains(found)) {
        Some(cause) => Err(UsersFileError { path: path.to_owned(), cause }),
        None => Ok(users),
    }
}

/// Describes each grant that fails [`Grant::check_scope`].
pub fn list_void_grants(users: &Users) -> Vec<String> {
    let grants = users.values().flat_map(|user| user.grants.iter().map(move |it| (&user.name, it)));
    let mistakes = grants.filter_map(|(name, grant)| {
        let error = grant.check_scope().err()?;
        Some(format!("user {name} has the grant {grant}, but {error}"))
    });
    mistakes.collect()
}

/// The error says what is wrong in which line, without quoting a hash.
pub fn parse_users(text: &str) -> Result<Users, String> {
    let locate = |offset, cause: &str| format!("line {}: {cause}", find_line_number(text, offset));
    let table = DeTable::parse(text).map(Spanned::into_inner).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        locate(offset, &explain_syntax_error(text, offset, error.message()))
    })?;
    if table.is_empty() {
        return Err("it has no users, at least 1 is required".to_owned());
    }
    let mut users = Users::new();
    for (name, entry) in table {
        let user = parse_user(name.get_ref(), &entry).map_err(|(offset, cause)| {
            locate(offset, &format!("user {:?}: {cause}", name.get_ref()))
        })?;
        users.insert(user.name.clone(), Arc::new(user));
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

fn parse_user(name: &str, entry: &Spanned<DeValue<'_>>) -> Result<User, Mistake> {
    let name = parse_name(name).map_err(|cause| blame(entry, cause))?;
    let mut user = User { name, ..User::default() };
    let mut has_certificate = false;
    for (key, value) in entry.get_ref().as_table().ok_or_else(|| blame(entry, "must be a table"))? {
        let key: &str = key.get_ref();
        match (key, value.get_ref()) {
            ("certificate", DeValue::Boolean(is_set)) => has_certificate = *is_set,
            ("password", DeValue::String(hash)) if is_valid_hash(hash) => {
                user.password = Some(Password::new(hash.to_string()));
            }
            ("old_password", DeValue::String(hash)) if is_valid_hash(hash) => {
                user.old_password = Some(Password::new(hash.to_string()));
            }
            ("grants", DeValue::Array(grants)) => {
                user.grants = grants.iter().map(parse_grant).collect::<Result<_, _>>()?;
            }
            _ => {
                let cause = format!(
                    "{key:?} is invalid: use password and old_password (Argon2id hashes), \
                     certificate (true) and grants (a list)"
                );
                return Err(blame(value, cause));
            }
        }
    }
    if has_certificate == user.password.is_some() {
        return Err(blame(entry, "needs either a password or certificate = true"));
    }
    if has_certificate && user.old_password.is_some() {
        return Err(blame(entry, "has an old_password but no password: remove it"));
    }
    Ok(user)
}

fn parse_grant(value: &Spanned<DeValue<'_>>) -> Result<Grant, Mistake> {
    let text = value.get_ref().as_str();
    let text = text.ok_or_else(|| blame(value, "grants must be strings: put each in quotes"))?;
    text.parse::<Grant>().map_err(|error| blame(value, error))
}

fn blame(value: &Spanned<DeValue<'_>>, cause: impl ToString) -> Mistake {
    (value.span().start, cause.to_string())
}

pub fn format_users(users: &Users) -> String {
    let mut table = Table::new();
    for user in users.values() {
        let grants: Vec<String> = user.grants.iter().map(Grant::to_string).collect();
        let mut entry = Table::new();
        entry.insert("grants".to_owned(), grants.into());
        match &user.password {
            Some(password) => entry.insert("password".to_owned(), password.hash.as_str().into()),
            None => entry.insert("certificate".to_owned(), true.into()),
        };
        let old = user.old_password.as_ref();
        entry.extend(old.map(|old| ("old_password".to_owned(), old.hash.as_str().into())));
        table.insert(user.name.clone(), entry.into());
    }
    table.to_string()
}
