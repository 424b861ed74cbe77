//! Recognizes the engine files of other releases.

use super::{Finding, check_manifest_version};
use crate::block::read_u32;
use crate::env::PAGE_BYTES;
use crate::error::describe_version;
use crate::wal::format::SegmentHeader;
use crate::{Error, blob, table};
use std::path::Path;

/// Within the header or footer of each kind of file.
const VERSION_OFFSET: usize = 8;

/// Describes the format version of an SSTable, blob file, WAL segment or manifest that another
/// release wrote; `None` for other bytes.
pub fn check_file_version(bytes: &[u8]) -> Option<Finding> {
    let (page_offset, found, supported) = if bytes.starts_with(&blob::MAGIC) {
        (0, read_u32(bytes, VERSION_OFFSET)?, blob::VERSION)
    } else if let Err(Error::UnknownVersion { found, supported, .. }) =
        SegmentHeader::decode(bytes, Path::new(""))
    {
        (0, found, supported)
    } else if let Some((found, supported)) = table::raw::find_other_version(bytes) {
        (bytes.len() - PAGE_BYTES, found, supported)
    } else {
        return check_manifest_version(bytes);
    };
    let offset = (page_offset + VERSION_OFFSET) as u64;
    (found != supported)
        .then(|| Finding::new(offset, format!("has {}", describe_version(found, supported))))
}
