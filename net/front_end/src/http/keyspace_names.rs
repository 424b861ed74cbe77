//! Names an unknown keyspace in an error: the node receives only its id.

use std::collections::VecDeque;

use coronet_ring::KeyspaceId;
use coronet_wire::codec::ErrorReply;

use super::request::split_target;

const MAX_NAMES: usize = 32;
const MAX_NAME_CHARS: usize = 128;

/// The latest names on a connection, so that a request need not copy its own.
#[derive(Debug, Default)]
pub(super) struct KeyspaceNames(VecDeque<(KeyspaceId, String)>);

impl KeyspaceNames {
    #[inline]
    pub(super) fn record_target(&mut self, id: KeyspaceId, target: &str) {
        if id != KeyspaceId::DEFAULT && self.find_name(id).is_none() {
            let name = split_target(target).0.split('/').nth(2).unwrap_or_default();
            self.0.truncate(MAX_NAMES - 1);
            self.0.push_front((id, name.chars().take(MAX_NAME_CHARS).collect()));
        }
    }

    /// The body of an error reply that has the name.
    pub(super) fn encode_error(&self, id: KeyspaceId) -> Option<Vec<u8>> {
        let name = self.find_name(id)?;
        let text =
            format!("this node serves no keyspace {name:?}: create it, or retry if it is new");
        let mut body = Vec::new();
        ErrorReply { retry_after_ms: 0, text: &text }.write(&mut body);
        Some(body)
    }

    fn find_name(&self, id: KeyspaceId) -> Option<&str> {
        self.0.iter().find(|(known, _)| *known == id).map(|(_, name)| name.as_str())
    }
}
