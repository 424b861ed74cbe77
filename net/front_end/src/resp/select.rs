//! SELECT. Database 0 is the keyspace `default`; database n is `dbn`, which its first use creates.

use coronet_ring::KeyspaceId;
use coronet_ring::keyspace::DEFAULT_NAME;
use coronet_wire::codec::{KeyspaceAction, KeyspaceReply, KeyspaceRequest, Request, Settings};
use coronet_wire::{ErrorCode, ReplyFrame, Status};

use super::errors::format_error;
use super::reply::Encoder;
use super::requests::Requests;

/// As in Redis. Bounds the keyspaces that clients create in passing.
pub(super) const DATABASES: i64 = 16;
/// A keyspace may be listed for this long before all nodes serve it. Creating it again waits for
/// them.
const MAX_ROLLOUT_MICROS: u64 = 5_000_000;

/// Whether SELECT can name the keyspace.
pub fn is_database(keyspace: &str) -> bool {
    find_database(keyspace).is_some()
}

/// The number by which SELECT names the keyspace.
pub fn find_database(keyspace: &str) -> Option<i64> {
    if keyspace == DEFAULT_NAME {
        return Some(0);
    }
    let digits = keyspace.strip_prefix("db").filter(|digits| !digits.starts_with('0'))?;
    digits.parse().ok().filter(|number| (1..DATABASES).contains(number))
}

/// The keyspaces of all databases, whether or not they exist; the default one first.
pub(super) fn list_databases() -> impl Iterator<Item = KeyspaceId> {
    std::iter::once(KeyspaceId::DEFAULT)
        .chain((1..DATABASES).map(|it| SelectTask::new(it).keyspace()))
}

#[derive(Debug)]
pub(super) struct SelectTask {
    name: String,
    action: KeyspaceAction,
    is_listed: bool,
}

impl SelectTask {
    pub(super) fn new(database: i64) -> Self {
        SelectTask { name: format!("db{database}"), action: KeyspaceAction::List, is_listed: false }
    }

    pub(super) fn keyspace(&self) -> KeyspaceId {
        KeyspaceId::of(&self.name)
    }

    pub(super) fn send_request(&self, id: u64, requests: &mut Requests<'_>) {
        let request =
            KeyspaceRequest { action: self.action, name: &self.name, settings: Settings::NONE };
        requests.send_request(id, &Request::Keyspace(request));
    }

    /// Returns true if the command is complete.
    pub(super) fn on_reply(&mut self, reply: &ReplyFrame<'_>, requests: &mut Requests<'_>) -> bool {
        if self.action == KeyspaceAction::Create || matches!(reply.header.status, Status::Error(_))
        {
            return true;
        }
        let listed = KeyspaceReply::decode(reply.body).unwrap_or_default().keyspaces;
        self.is_listed = !listed.is_empty();
        // The version of a new definition is its time.
        if listed.iter().any(|it| requests.now.abs_diff(it.version) > MAX_ROLLOUT_MICROS) {
            return true;
        }
        self.action = KeyspaceAction::Create;
        self.send_request(reply.header.request_id, requests);
        false
    }

    pub(super) fn write_reply(&self, last: &ReplyFrame<'_>, encoder: &mut Encoder<'_>) {
        match last.header.status {
            Status::Error(code @ ErrorCode::Denied) if !self.is_listed => {
                encoder.write_error(&format!(
                    "{}; this database needs `coronet keyspace create {}`",
                    format_error(code, last.body),
                    self.name
                ))
            }
            Status::Error(code) if !self.is_listed => {
                encoder.write_error(&format_error(code, last.body))
            }
            _ => encoder.write_simple("OK"),
        }
    }
}
