//! Shopping carts: each write adds one item to all items its client has read. An item whose write
//! was acknowledged must never get lost.

use std::collections::BTreeSet;

use super::history::WriteId;

/// Encodes a cart: the id of the write, then its items. An item is identified by the write that
/// added it.
pub fn encode(id: WriteId, items: &BTreeSet<WriteId>) -> Vec<u8> {
    let mut text = format!("{id}:{id}");
    items.iter().for_each(|item| text.push_str(&format!(",{item}")));
    text.into_bytes()
}

pub fn decode_items(value: &[u8]) -> BTreeSet<WriteId> {
    let text = String::from_utf8_lossy(value);
    let (_, items) = text.split_once(':').unwrap_or_default();
    items.split(',').filter_map(|item| item.parse().ok()).collect()
}

/// Acknowledged items that no sibling has.
pub fn find_missing_items(acknowledged: &[WriteId], siblings: &[Vec<u8>]) -> Vec<WriteId> {
    let present: BTreeSet<WriteId> =
        siblings.iter().flat_map(|value| decode_items(value)).collect();
    acknowledged.iter().copied().filter(|id| !present.contains(id)).collect()
}
