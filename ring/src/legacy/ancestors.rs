//! Objects for a cluster that may have nodes of release 4d45d51d.

use crate::causality::object::{self, ObjectError, ObjectRef};

/// Removes the ancestors from an object. That release drops them in each merge, so its copies would
/// differ at every read.
pub fn strip_ancestors(bytes: &mut Vec<u8>) -> Result<(), ObjectError> {
    let object = ObjectRef::decode(bytes)?;
    let mut superseded = object.superseded();
    if !std::mem::take(&mut superseded.ancestry).is_empty() {
        let siblings: Vec<_> = object.siblings().collect();
        let mut stripped = Vec::new();
        object::encode(&object.context(), &siblings, &superseded, &mut stripped)?;
        *bytes = stripped;
    }
    Ok(())
}
