//! What a client sees of a stored object. Standalone nodes and coordinators serve reads through
//! this module, so that both return the same result.

use coronet_net::codec::{GetReplyWriter, MultiGetWriter, ReplySibling};
use coronet_net::{ErrorCode, RequestHeader, Status};
use coronet_probe::{Bug, seeded};
use coronet_ring::{Conflicts, ObjectError, ObjectRef, select_visible};

/// The keyspace's conflict policy applies, unless the request chooses last write wins.
pub(super) fn resolve_conflict_policy(header: &RequestHeader, keyspace: Conflicts) -> Conflicts {
    if header.consistency.lww { Conflicts::LastWriteWins } else { keyspace }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ObjectView {
    /// Hash of key and keyspace, to which the context is bound.
    pub hash: u64,
    /// Authenticates the context.
    pub context_secret: u64,
    pub conflicts: Conflicts,
    /// Milliseconds since the Unix epoch: values that have expired by then are not returned.
    pub now: u64,
}

impl ObjectView {
    /// Writes the body of a GET reply and returns its status. `stored` is `None` if the key was
    /// never written: its context has no entries, and a write with it supersedes nothing.
    pub fn write_get_reply(
        &self,
        stored: Option<&[u8]>,
        reply: GetReplyWriter<'_>,
    ) -> Result<Status, ObjectError> {
        Ok(self.write_object(&decode_object(stored)?, reply))
    }

    /// Adds the result of one key to a MULTI_GET reply.
    pub fn write_result(&self, writer: &mut MultiGetWriter<'_>, index: u16, stored: Option<&[u8]>) {
        let Ok(object) = decode_object(stored) else {
            return writer.push_error(index, ErrorCode::Corruption);
        };
        if select_visible(&object, self.conflicts, self.now).next().is_some() {
            self.write_object(&object, writer.push_found(index));
        } else {
            writer.push_not_found(index, |into| self.write_context(&object, into));
        }
    }

    fn write_object(&self, object: &ObjectRef<'_>, mut reply: GetReplyWriter<'_>) -> Status {
        let mut status = Status::NotFound;
        for sibling in select_visible(object, self.conflicts, self.now) {
            status = Status::Ok;
            reply.push(ReplySibling {
                hlc: sibling.hlc,
                tombstone: false,
                expiry: sibling.expiry,
                value: sibling.value,
            });
        }
        reply.finish(|into| self.write_context(object, into));
        status
    }

    fn write_context(&self, object: &ObjectRef<'_>, into: &mut Vec<u8>) {
        if object.is_empty() && seeded(Bug::AbsentWithoutContext) {
            return;
        }
        object.encode_context(self.hash, self.context_secret, into);
    }
}

/// A key that was never written has the empty object.
pub(super) fn decode_object(stored: Option<&[u8]>) -> Result<ObjectRef<'_>, ObjectError> {
    stored.map_or(Ok(ObjectRef::default()), ObjectRef::decode)
}
