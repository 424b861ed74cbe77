//! `coronet user`: edits the file of users.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use coronet_net::codec::MAX_CREDENTIAL_BYTES;
use coronet_net::text_file::read_lines;
use coronet_server::node::access::{Grant, Password, User, Users};
use coronet_server::security::password::hash_password;
use coronet_server::security::users_file::{
    format_users, list_void_grants, parse_name, read_users,
};

use super::print;
use super::replace_file::{SECRET_MODE, replace_file};
use crate::common::exit::{CliError, Exit};

/// An attacker can try one password per connection, thousands per second.
const MIN_PASSWORD_BYTES: usize = 12;
const GRANTS_HELP: &str = "\
A grant is RIGHT,..[:KEYSPACE[/PREFIX]] with the rights read, write, list, script, monitor, admin or all.
Examples: all   monitor   admin:carts   read,write:carts/eu-   'read:*/public/'";

#[derive(Debug, Args)]
#[command(after_help = GRANTS_HELP)]
pub struct UserArgs {
    /// Edit this file of users. Every node needs a copy, named by its setting auth.users.
    #[arg(long, env = "CORONET_AUTH_USERS", default_value = "users.toml", global = true)]
    file: PathBuf,
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Add a user, and print its new random password.
    #[command(after_help = GRANTS_HELP)]
    Add {
        #[arg(value_parser = parse_name)]
        name: String,
        /// Give the user these rights. Can be repeated.
        #[arg(long = "grant", value_name = "GRANT", value_parser = parse_new_grant)]
        grants: Vec<Grant>,
        /// Let the user log in with a certificate from `coronet certs create --client`, not a
        /// password.
        #[arg(long, conflicts_with = "password_stdin")]
        certificate: bool,
        #[command(flatten)]
        source: PasswordSource,
    },
    /// Give a user a new random password and print it. Without --keep-old, nodes close the user's
    /// connections.
    Passwd {
        name: String,
        /// Let the present password work, too, until `coronet user retire`.
        #[arg(long)]
        keep_old: bool,
        #[command(flatten)]
        source: PasswordSource,
    },
    /// Remove the old password that `passwd --keep-old` has left. Nodes close its connections.
    Retire {
        name: String,
        /// Remove the new password instead, which undoes the change.
        #[arg(long)]
        new: bool,
    },
    /// Give a user further rights.
    #[command(after_help = GRANTS_HELP)]
    Grant {
        name: String,
        #[arg(value_parser = parse_new_grant)]
        grant: Grant,
    },
    /// Remove a grant, written as `ls` shows it.
    Revoke { name: String, grant: Grant },
    /// Remove a user. Nodes close its connections.
    Rm { name: String },
    /// List the users and their grants. Exits with code 8 if a grant cannot match.
    Ls,
}

#[derive(Debug, Args)]
struct PasswordSource {
    /// Read the password from standard input instead.
    #[arg(long)]
    password_stdin: bool,
}

fn parse_new_grant(text: &str) -> Result<Grant, String> {
    let grant = text.parse::<Grant>().map_err(|error| error.to_string())?;
    grant.check_scope().map_err(|error| error.to_string())?;
    if text.split_once('/').is_some_and(|(_, prefix)| prefix.is_empty()) {
        return Err("the prefix after the / is empty: give one, or omit the / for all keys".into());
    }
    Ok(grant)
}

pub fn run(args: &UserArgs) -> Result<Exit, CliError> {
    let _lock = lock_directory(&args.file).map_err(|error| {
        CliError::local(format!("cannot lock the directory of {}", args.file.display()), &error)
    })?;
    let mut users = match args.command {
        UserCommand::Add { .. } if !args.file.exists() => Users::new(),
        _ => read_users(&args.file).map_err(|e| CliError::new(Exit::Data, e.to_string()))?,
    };
    let output = apply_command(&args.command, &mut users)?;
    if matches!(args.command, UserCommand::Ls) {
        print(output.as_bytes())?;
        let mistakes = list_void_grants(&users);
        return match mistakes.is_empty() {
            true => Ok(Exit::Ok),
            false => Err(CliError::new(Exit::Data, mistakes.join("; "))),
        };
    }
    // A password that nobody has seen would lock its user out.
    super::EXIT_ON_CLOSED_OUTPUT.get_or_init(|| Exit::Data as u8);
    print(output.as_bytes())?;
    replace_file(&args.file, &format_users(&users), SECRET_MODE)?;
    Ok(Exit::Ok)
}

/// Prevents concurrent commands from undoing each other. A lock on the file would not outlast its
/// replacement.
fn lock_directory(file: &Path) -> io::Result<File> {
    let dir = File::open(file.with_file_name("."))?;
    dir.lock()?;
    Ok(dir)
}

/// Returns the text to print.
fn apply_command(command: &UserCommand, users: &mut Users) -> Result<String, CliError> {
    match command {
        UserCommand::Add { name, .. } if users.contains_key(name) => {
            return Err(CliError::usage(format!("user {name} exists: use passwd, grant or rm")));
        }
        UserCommand::Add { name, grants, certificate, source } => {
            let user = User { name: name.clone(), grants: grants.clone(), ..User::default() };
            users.insert(name.clone(), Arc::new(user));
            if !certificate {
                return set_password(find_user(users, name)?, source);
            }
        }
        UserCommand::Passwd { name, keep_old, source } => {
            let user = find_user(users, name)?;
            user.old_password = keep_old.then(|| take_password(user)).transpose()?;
            return set_password(user, source);
        }
        UserCommand::Retire { name, new } => {
            let user = find_user(users, name)?;
            let old = user.old_password.take().ok_or_else(|| {
                CliError::usage(format!("user {name} has no old password: see `coronet user ls`"))
            })?;
            if *new {
                user.password = Some(old);
            }
        }
        UserCommand::Grant { name, grant } => {
            let grants = &mut find_user(users, name)?.grants;
            if !grants.contains(grant) {
                grants.push(grant.clone());
            }
        }
        UserCommand::Revoke { name, grant } => {
            let grants = &mut find_user(users, name)?.grants;
            if !grants.contains(grant) {
                let text = format!("user {name} has no grant {grant}: see `coronet user ls`");
                return Err(CliError::usage(text));
            }
            grants.retain(|other| other != grant);
        }
        UserCommand::Rm { name } => {
            find_user(users, name)?;
            users.remove(name);
            if users.is_empty() {
                return Err(CliError::usage(
                    "nodes refuse a file without users: add another first",
                ));
            }
        }
        UserCommand::Ls => {
            return Ok(users.values().map(|user| format_user(user)).collect());
        }
    }
    Ok(String::new())
}

fn find_user<'a>(users: &'a mut Users, name: &str) -> Result<&'a mut User, CliError> {
    let unknown = || CliError::usage(format!("there is no user {name}: see `coronet user ls`"));
    users.get_mut(name).map(Arc::make_mut).ok_or_else(unknown)
}

fn take_password(user: &mut User) -> Result<Password, CliError> {
    let name = &user.name;
    if user.old_password.is_some() {
        return Err(CliError::usage(format!(
            "user {name} has two passwords already: remove the old one with `coronet user retire \
             {name}`, or the new one with its option --new"
        )));
    }
    let missing = || CliError::usage(format!("user {name} has no password: omit --keep-old"));
    user.password.take().ok_or_else(missing)
}

fn format_user(user: &User) -> String {
    let method = match user.password {
        Some(_) if user.old_password.is_some() => "2-passwords",
        Some(_) => "password",
        None => "certificate",
    };
    let grants: Vec<String> = user.grants.iter().map(Grant::to_string).collect();
    format!("{:<16} {method:<11} {}\n", user.name, grants.join(" "))
}

/// Returns a line with the password if it is a random one.
fn set_password(user: &mut User, source: &PasswordSource) -> Result<String, CliError> {
    let password = match source.password_stdin {
        true => read_lines(io::stdin().lock()).next().unwrap_or(Ok(String::new())),
        false => generate_password(),
    };
    let password = password.map_err(|error| CliError::local("cannot read a password", &error))?;
    if !(MIN_PASSWORD_BYTES..=MAX_CREDENTIAL_BYTES).contains(&password.len()) {
        return Err(CliError::usage(format!(
            "the password has {} bytes: use {MIN_PASSWORD_BYTES} to {MAX_CREDENTIAL_BYTES}",
            password.len()
        )));
    }
    let hash = hash_password(password.as_bytes()).map_err(|e| {
        CliError::new(Exit::Failed, format!("cannot hash the password: {e}; try again"))
    })?;
    user.password = Some(Password::new(hash));
    Ok(if source.password_stdin { String::new() } else { password + "\n" })
}

fn generate_password() -> io::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}
