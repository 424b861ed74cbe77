//! Rights on a keyspace and key prefix, and their text form `RIGHT,..[:KEYSPACE[/PREFIX]]`.

use std::fmt;
use std::str::FromStr;

use coronet_ring::KeyspaceId;
use coronet_ring::keyspace::is_valid_name;

pub(super) const SCRIPT_RIGHT: &str = "script";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    Read,
    Write,
    List,
    /// Statistics, status and metrics.
    Monitor,
    Admin,
}

impl Right {
    const ALL: [Right; 5] = [Right::Read, Right::Write, Right::List, Right::Monitor, Right::Admin];

    fn can_apply_to(self, keyspace: Option<&str>, prefix: &str) -> bool {
        match self {
            Right::Read | Right::Write | Right::List => true,
            Right::Admin => prefix.is_empty(),
            Right::Monitor => prefix.is_empty() && keyspace.is_none(),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Right::Read => "read",
            Right::Write => "write",
            Right::List => "list",
            Right::Monitor => "monitor",
            Right::Admin => "admin",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    #[error(
        "unknown right {0:?}: use read, write, list, script, monitor, admin or all, as in \
         read,write:KEYSPACE/PREFIX"
    )]
    UnknownRight(String),
    #[error("the keyspace after the colon is empty: name one, or use * for all")]
    EmptyKeyspace,
    #[error(
        "monitor applies to the whole node and admin to whole keyspaces: grant them separately"
    )]
    ScopeTooNarrow,
    #[error("no keyspace can have the name {0:?}: write a grant for each keyspace, or * for all")]
    InvalidKeyspace(String),
    #[error(
        "a prefix is no pattern, and covers all keys that begin with it: omit the * at its end"
    )]
    PatternAsPrefix,
}

/// What a request acts on.
#[derive(Debug, Clone, Copy)]
pub enum Scope<'a> {
    Node,
    /// By name: ids have 32 bits, so a second name with the same id is easy to find.
    Keyspace(&'a str),
    /// This core does not serve the id; rights decide only which error the client gets.
    UnknownKeyspace(KeyspaceId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    rights: Vec<Right>,
    /// The right `script`, for which [`Right`] has no room.
    has_scripts: bool,
    /// `None`: all keyspaces, and the node itself.
    keyspace: Option<String>,
    prefix: Vec<u8>,
    text: String,
}

impl Grant {
    /// Grants `right` on the node and on all keyspaces.
    pub(super) fn unlimited(right: Right) -> Self {
        let text = right.name().to_owned();
        Grant { rights: vec![right], has_scripts: false, keyspace: None, prefix: Vec::new(), text }
    }

    /// Fails if the grant does not cover what it seems to. Parsing accepts it, because a stored file
    /// of users must not keep a node from starting.
    pub fn check_scope(&self) -> Result<(), GrantError> {
        match &self.keyspace {
            Some(name) if !is_valid_name(name) => Err(GrantError::InvalidKeyspace(name.clone())),
            _ if self.prefix.ends_with(b"*") => Err(GrantError::PatternAsPrefix),
            _ => Ok(()),
        }
    }

    /// Whether the grant gives `right` on all keys of the scope that begin with `key`.
    pub(super) fn has_right(&self, right: Right, scope: Scope<'_>, key: &[u8]) -> bool {
        self.rights.contains(&right) && self.has_scope(scope) && key.starts_with(&self.prefix)
    }

    /// For a script without a key, any prefix will do.
    pub(super) fn has_script_right(&self, scope: Scope<'_>, key: Option<&[u8]>) -> bool {
        self.has_scripts
            && self.has_scope(scope)
            && key.is_none_or(|key| key.starts_with(&self.prefix))
    }

    fn has_scope(&self, scope: Scope<'_>) -> bool {
        self.keyspace.as_deref().is_none_or(|granted| match scope {
            Scope::Node => false,
            Scope::Keyspace(name) => name == granted,
            Scope::UnknownKeyspace(id) => id == KeyspaceId::of(granted),
        })
    }
}

impl FromStr for Grant {
    type Err = GrantError;

    fn from_str(text: &str) -> Result<Self, GrantError> {
        let (names, scope) = text.split_once(':').unwrap_or((text, "*"));
        let (keyspace, prefix) = scope.split_once('/').unwrap_or((scope, ""));
        let keyspace = match keyspace {
            "" => return Err(GrantError::EmptyKeyspace),
            "*" => None,
            name => Some(name),
        };
        let mut rights = Vec::new();
        let has_scripts = names.split(',').any(|name| name == SCRIPT_RIGHT || name == "all");
        for name in names.split(',').filter(|name| *name != SCRIPT_RIGHT) {
            match Right::ALL.into_iter().find(|right| right.name() == name) {
                Some(right) if right.can_apply_to(keyspace, prefix) => rights.push(right),
                Some(_) => return Err(GrantError::ScopeTooNarrow),
                None if name == "all" => rights.extend(
                    Right::ALL.into_iter().filter(|right| right.can_apply_to(keyspace, prefix)),
                ),
                None => return Err(GrantError::UnknownRight(name.to_owned())),
            }
        }
        let keyspace = keyspace.map(str::to_owned);
        Ok(Grant { rights, has_scripts, keyspace, prefix: prefix.into(), text: text.to_owned() })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
