//! The options of a client's write.

use super::expiry::Expiry;

/// What a client asks of its write beside the value and the context. Every way of a write passes this
/// on whole, so a new option needs only a field here, its codecs, and its effect on the object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriteRules {
    /// Supersede all siblings, seen or not (last write wins).
    pub replace: bool,
    /// Refuse the write if others have written the key since the client read it.
    pub if_unchanged: bool,
    /// `None` applies the keyspace's time to live.
    pub expiry: Option<Expiry>,
}
