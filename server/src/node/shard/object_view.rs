//! What a client sees of a stored object. Standalone nodes and coordinators serve reads through
//! this module, so that both return the same result.

use coronet_net::codec::{GetReplyWriter, MultiGetWriter, ReplySibling};
use coronet_net::{ErrorCode, RequestHeader, Status};
use coronet_probe::{Bug, seeded};
use coronet_ring::data_types::{
    Outline, add_later_increments, encode_value, find_concurrent_expiry,
};
use coronet_ring::{Conflicts, Expiry, ObjectError, ObjectRef, SiblingRef, select_visible};

/// The keyspace's conflict policy applies, unless the request chooses last write wins.
pub(in crate::node) fn resolve_conflict_policy(
    header: &RequestHeader,
    keyspace: Conflicts,
) -> Conflicts {
    if header.consistency.lww { Conflicts::LastWriteWins } else { keyspace }
}

#[derive(Debug, Clone, Copy)]
pub(in crate::node) struct ObjectView {
    /// Hash of key and keyspace, to which the context is bound.
    pub hash: u64,
    /// Authenticates the context.
    pub context_secret: u64,
    pub conflicts: Conflicts,
    /// Milliseconds since the Unix epoch: values that have expired by then are not returned.
    pub now: u64,
    /// Another node may get the context, and lack the value that would tell it the type.
    pub has_peers: bool,
    /// The client sees one value, so a number includes the later increments of a counter beside it.
    pub is_redis: bool,
}

/// The result of merging the typed siblings of an object.
struct MergedValue {
    encoded: Vec<u8>,
    /// `None` if the expiry of the newest sibling applies.
    expiry: Option<Expiry>,
}

impl ObjectView {
    /// Writes the body of a GET reply and returns its status. `stored` is `None` if the key was
    /// never written: its context has no entries, and a write with it supersedes nothing.
    pub fn write_get_reply(
        &self,
        stored: Option<&[u8]>,
        mut reply: GetReplyWriter<'_>,
    ) -> Result<Status, ObjectError> {
        let object = decode_object(stored)?;
        let mut status = Status::NotFound;
        if object.is_empty() {
            reply.finish(|into| self.write_context(&object, false, into));
            return Ok(status);
        }
        // Most objects are one plain value.
        if let Some(only) = object.find_only_sibling()
            && !(only.tombstone || only.expiry.has_passed(self.now))
            && let Some(shown) = to_reply_sibling(&only, None)
        {
            reply.push(shown);
            reply.finish(|into| self.write_context(&object, false, into));
            return Ok(Status::Ok);
        }
        let mut is_typed = false;
        for sibling in select_visible(&object, self.conflicts, self.now) {
            is_typed |= sibling.typed;
            let typed = if sibling.typed { self.encode_typed_value(&object)? } else { None };
            if let Some(shown) = to_reply_sibling(&sibling, typed.as_ref()) {
                status = Status::Ok;
                // The typed sibling comes first.
                if is_typed
                    && self.is_redis
                    && let Some(sum) = add_later_increments(&object, &sibling, self.now)
                {
                    reply.push(ReplySibling { value: &sum, ..shown });
                } else {
                    reply.push(shown);
                }
            }
        }
        is_typed &= find_outline(&object).is_none_or(|(_, outline)| outline.data_type.is_some());
        reply.finish(|into| self.write_context(&object, is_typed, into));
        Ok(status)
    }

    /// Adds the result of one key to a MULTI_GET reply.
    pub fn write_result(&self, writer: &mut MultiGetWriter<'_>, index: u16, stored: Option<&[u8]>) {
        if self.try_write_result(writer, index, stored).is_err() {
            writer.push_error(index, ErrorCode::Corruption);
        }
    }

    /// Writes nothing if the object is damaged.
    fn try_write_result(
        &self,
        writer: &mut MultiGetWriter<'_>,
        index: u16,
        stored: Option<&[u8]>,
    ) -> Result<(), ObjectError> {
        let object = decode_object(stored)?;
        let is_typed = object.siblings().any(|sibling| sibling.typed);
        let typed = if is_typed { self.encode_typed_value(&object)? } else { None };
        let mut siblings = select_visible(&object, self.conflicts, self.now)
            .filter_map(|sibling| to_reply_sibling(&sibling, typed.as_ref()))
            .peekable();
        if siblings.peek().is_some() {
            let mut reply = writer.push_found(index);
            siblings.for_each(|sibling| reply.push(sibling));
            reply.finish(|into| self.write_context(&object, is_typed, into));
        } else {
            writer.push_not_found(index, |into| self.write_context(&object, is_typed, into));
        }
        Ok(())
    }

    fn encode_typed_value(
        &self,
        object: &ObjectRef<'_>,
    ) -> Result<Option<MergedValue>, ObjectError> {
        let outline = find_outline(object).map(|(encoded, _)| Ok(Some(encoded.to_vec())));
        Ok(outline.unwrap_or_else(|| encode_value(object, self.now))?.map(|encoded| MergedValue {
            encoded,
            expiry: find_concurrent_expiry(object, self.now),
        }))
    }

    fn write_context(&self, object: &ObjectRef<'_>, is_typed: bool, into: &mut Vec<u8>) {
        if object.is_empty() && seeded(Bug::AbsentWithoutContext) {
            return;
        }
        match is_typed && self.has_peers {
            true => object.encode_typed_context(self.hash, self.context_secret, into),
            false => object.encode_context(self.hash, self.context_secret, into),
        }
    }
}

/// The outline, encoded and decoded, if the object is such an excerpt.
fn find_outline<'a>(object: &ObjectRef<'a>) -> Option<(&'a [u8], Outline<'a>)> {
    let only = object.find_only_sibling().filter(|only| only.typed)?;
    Some((only.value, Outline::decode(only.value)?))
}

/// A key that was never written has the empty object.
pub(in crate::node) fn decode_object(stored: Option<&[u8]>) -> Result<ObjectRef<'_>, ObjectError> {
    stored.map_or(Ok(ObjectRef::default()), ObjectRef::decode)
}

/// A typed sibling is replaced by the merged value; `None` if concurrent removals have emptied that
/// value.
#[inline]
fn to_reply_sibling<'a>(
    sibling: &SiblingRef<'a>,
    merged: Option<&'a MergedValue>,
) -> Option<ReplySibling<'a>> {
    let merged = if sibling.typed { Some(merged?) } else { None };
    let expiry = merged.and_then(|merged| merged.expiry).unwrap_or(sibling.expiry);
    Some(ReplySibling {
        hlc: sibling.hlc,
        tombstone: false,
        typed: sibling.typed,
        expiry,
        value: merged.map_or(sibling.value, |merged| &merged.encoded),
    })
}
