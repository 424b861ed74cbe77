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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cart_contains_its_own_and_earlier_items() {
        let cart = encode(7, &BTreeSet::from([2, 5]));
        assert_eq!(decode_items(&cart), BTreeSet::from([2, 5, 7]));
        assert_eq!(super::super::history::parse_write_id(&cart), 7);
    }

    #[test]
    fn item_in_no_sibling_is_missing() {
        let siblings = [encode(3, &BTreeSet::from([1])), encode(4, &BTreeSet::from([2]))];
        assert!(find_missing_items(&[1, 2, 3, 4], &siblings).is_empty());
        assert_eq!(find_missing_items(&[1, 2, 3, 4], &siblings[..1]), [2, 4]);
    }
}
