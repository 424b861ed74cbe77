use super::*;
use crate::TableUid;
use crate::env::PAGE_BYTES;
use crate::{EntryKind, EntryRef, Seq, key_hash};
use proptest::prelude::*;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const UID: TableUid = TableUid(0x1234_5678_9abc_def0);
const KEY: BlockKey = BlockKey { uid: UID, offset: 8192 };

/// Values by (key, version); `None` is a tombstone.
type Entries = BTreeMap<(Vec<u8>, Reverse<u64>), Option<Vec<u8>>>;

fn build_entry<'a>(key: &'a [u8], seq: u64, value: &'a Option<Vec<u8>>) -> EntryRef<'a> {
    let kind = if value.is_some() { EntryKind::Put } else { EntryKind::Delete };
    EntryRef { key, seq: Seq(seq), kind, value: value.as_deref().unwrap_or_default() }
}

fn build_frame(entries: &Entries, codec: Codec) -> AlignedBuf {
    let mut builder = BlockBuilder::new();
    let mut bound = 0;
    for ((key, Reverse(seq)), value) in entries {
        bound = builder.bytes_with(build_entry(key, *seq, value));
        builder.add(build_entry(key, *seq, value));
    }
    let mut buf = AlignedBuf::default();
    buf.extend_from_slice(builder.finish(&mut Compressor::new(codec), KEY));
    assert!(buf.len() <= bound);
    buf
}

fn open_block(buf: AlignedBuf) -> Result<Block, Damage> {
    let len = buf.len();
    Block::open(BlockMemory::share(buf), 0, len, KEY)
}

fn generate_entries() -> impl Strategy<Value = Entries> {
    let key = prop::collection::vec(0u8..3, 0..8);
    let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..300));
    prop::collection::btree_map((key, (0u64..50).prop_map(Reverse)), value, 1..120)
}

proptest! {
    #[test]
    fn reads_agree_with_an_ordered_map(
        model in generate_entries(), codec in 0u8..3,
        probes in prop::collection::vec((prop::collection::vec(0u8..3, 0..8), 0u64..52), 60),
    ) {
        let codec = Codec::from_byte(codec).unwrap();
        let block = open_block(build_frame(&model, codec)).unwrap();
        let index = BlockHashIndex::build(&block);
        let last = model.keys().next_back().unwrap().0.clone();
        let mut cursor = BlockCursor::default();
        let mut has_entry = cursor.seek_to_first(block.clone()).unwrap();
        for ((key, Reverse(seq)), value) in &model {
            prop_assert!(has_entry);
            prop_assert_eq!(cursor.entry(), Some(build_entry(key, *seq, value)));
            has_entry = cursor.advance().unwrap();
        }
        prop_assert!(!has_entry);
        prop_assert_eq!(cursor.entry(), None);

        for (key, at) in probes {
            let mut rest = model.range((key.clone(), Reverse(at))..);
            let found = match block.search(&key, Seq(at)).unwrap() {
                SearchResult::Found { seq, kind, value } => Some((seq.0, kind, block.value(value))),
                SearchResult::Absent => { prop_assert!(rest.clone().next().is_some()); None }
                SearchResult::PastEnd => { prop_assert!(rest.clone().next().is_none()); None }
            };
            let expected = rest.next().filter(|((k, _), _)| *k == key).map(|((k, s), v)| {
                let e = build_entry(k, s.0, v);
                (e.seq.0, e.kind, e.value)
            });
            prop_assert_eq!(found, expected);
            let indexed = index.search(&block, &key, key_hash(&key), Seq(at)).unwrap();
            let value = match indexed {
                SearchResult::Found { seq, kind, value } => Some((seq.0, kind, block.value(value))),
                SearchResult::Absent | SearchResult::PastEnd => None,
            };
            prop_assert_eq!(value, expected);
            // Versions of the last key may continue in the next block.
            if last == key && expected.is_none() {
                prop_assert_eq!(indexed, SearchResult::PastEnd);
            }

            let first = model.range((key.clone(), Reverse(u64::MAX))..).next();
            let found = cursor.seek(block.clone(), &key).unwrap();
            prop_assert_eq!(found, first.is_some());
            prop_assert_eq!(cursor.entry(), first.map(|((k, s), v)| build_entry(k, s.0, v)));
        }
    }

    #[test]
    fn random_payload_with_valid_checksum_never_panics(
        mut bytes in prop::collection::vec(any::<u8>(), FRAME_HEADER_BYTES..200),
        restarts in 0u32..4, codec in 0u8..3,
        key in prop::collection::vec(any::<u8>(), 0..4),
    ) {
        let codec = Codec::from_byte(codec).unwrap();
        if restarts > 0 && bytes.len() >= FRAME_HEADER_BYTES + 4 * restarts as usize {
            let at = bytes.len() - 4 * restarts as usize;
            bytes[at..].fill(0);
        }
        let counts = FrameCounts { items: restarts + 3, restarts };
        seal_frame(&mut bytes, FrameKind::Data, codec, counts, KEY);
        let mut buf = AlignedBuf::default();
        buf.extend_from_slice(&bytes);
        if let Ok(block) = open_block(buf) {
            let _ = block.search(&key, Seq(7));
            let _ = BlockHashIndex::build(&block).search(&block, &key, key_hash(&key), Seq(7));
            let mut cursor = BlockCursor::default();
            let mut has_entry = cursor.seek_to_first(block.clone());
            while has_entry == Ok(true) { has_entry = cursor.advance(); }
            let _ = cursor.seek(block, &key);
        }
    }
}

#[test]
fn frame_is_bound_to_content_table_offset_and_kind() {
    let model = Entries::from([((b"k".to_vec(), Reverse(1)), Some(b"v".to_vec()))]);
    let buf = build_frame(&model, Codec::None);
    let len = buf.len();
    assert!(verify_frame(&buf, FrameKind::Data, KEY).is_ok());
    assert!(verify_frame(&buf, FrameKind::Data, BlockKey { offset: 4096, ..KEY }).is_err());
    assert!(verify_frame(&buf, FrameKind::Data, BlockKey { uid: TableUid(1), ..KEY }).is_err());
    assert!(verify_frame(&buf, FrameKind::Index, KEY).is_err());
    assert!(verify_frame(&buf[..len - 1], FrameKind::Data, KEY).is_err());
    assert!(verify_frame(&buf[..FRAME_HEADER_BYTES - 1], FrameKind::Data, KEY).is_err());
    for at in 0..len {
        let mut flipped = buf.clone();
        flipped[at] ^= 0x10;
        assert!(open_block(flipped).is_err(), "bit flip at {at} passed");
    }
}

#[test]
fn shrink_to_fit_frees_pages_around_the_block() {
    let value = Some(vec![3; 5000]);
    let entries = Entries::from([((b"key".to_vec(), Reverse(1)), value.clone())]);
    let frame = build_frame(&entries, Codec::None);
    for (before, after) in [(0, 0), (100, 200), (3000, 4000), (4095, 512)] {
        let mut buf = AlignedBuf::zeroed(before);
        buf.extend_from_slice(&frame);
        buf.extend_from_slice(&vec![9; after]);
        let block =
            Block::open(BlockMemory::share(buf), before, frame.len(), KEY).unwrap().shrink_to_fit();
        assert_eq!(block.buf.capacity(), block.payload_len(), "{before} before, {after} after");
        let Ok(SearchResult::Found { value: found, .. }) = block.search(b"key", Seq(5)) else {
            panic!()
        };
        assert_eq!(Some(block.value(found).to_vec()), value);
    }
    // One surplus page is not worth copying a large block.
    let large = Entries::from([((b"key".to_vec(), Reverse(1)), Some(vec![3; 16 * PAGE_BYTES]))]);
    let frame = build_frame(&large, Codec::None);
    let mut buf = AlignedBuf::with_capacity(frame.len() + PAGE_BYTES);
    buf.extend_from_slice(&frame);
    buf.extend_from_slice(&[9; PAGE_BYTES]);
    let before = buf.as_ptr();
    let block = Block::open(BlockMemory::share(buf), 0, frame.len(), KEY).unwrap().shrink_to_fit();
    assert_eq!(block.buf.as_ptr(), before);
}
