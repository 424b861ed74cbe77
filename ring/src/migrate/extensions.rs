//! Objects for a cluster that may have nodes of release 4d45d51d.

use crate::causality::object::{self, ObjectError, ObjectRef};
use crate::causality::superseded::SupersededWrites;

/// Removes the ancestors from an object. That release drops them in each merge, so its copies would
/// differ at every read.
pub fn strip_ancestors(bytes: &mut Vec<u8>) -> Result<(), ObjectError> {
    strip_extension(bytes, |superseded| !std::mem::take(&mut superseded.ancestry).is_empty())
}

/// Likewise for the records of touches. If `stored` has one, another node knows of cluster version 2
/// already, and that record would undo a touch without one.
pub fn strip_touches(stored: Option<&[u8]>, bytes: &mut Vec<u8>) -> Result<(), ObjectError> {
    if !stored.map_or(Ok(ObjectRef::default()), ObjectRef::decode)?.superseded().touches.is_empty()
    {
        return Ok(());
    }
    strip_extension(bytes, |superseded| !std::mem::take(&mut superseded.touches).is_empty())
}

/// `remove` returns whether it has changed anything.
fn strip_extension(
    bytes: &mut Vec<u8>,
    remove: fn(&mut SupersededWrites) -> bool,
) -> Result<(), ObjectError> {
    let object = ObjectRef::decode(bytes)?;
    let mut superseded = object.superseded();
    if remove(&mut superseded) {
        let siblings: Vec<_> = object.siblings().collect();
        let mut stripped = Vec::new();
        object::encode(&object.context(), &siblings, &superseded, &mut stripped)?;
        *bytes = stripped;
    }
    Ok(())
}
