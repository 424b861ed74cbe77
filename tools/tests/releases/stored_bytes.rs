//! Fixed bytes of what clients and operators store, and of what replicas derive from objects.

use coronet_net::codec::{Cursor, CursorError};
use coronet_ring::collection::forgotten::{Coverage, ForgottenDots};
use coronet_ring::leaves::{compute_contribution, compute_digest, leaf_of};
use coronet_ring::rpc::listing::hash_object;
use coronet_ring::{
    Actor, CausalContext, Dot, Expiry, Hlc, KeyspaceId, Object, PartitionId, Sibling, key_hash,
};
use coronet_server::security::users_file::{format_users, parse_users};

use crate::fixed_bytes::pin_bytes;
use crate::pin_written;

const CURSOR: Cursor<'_> = Cursor { partition: PartitionId(3), last_key: b"prefix/key" };

fn build_context() -> CausalContext {
    let mut context = CausalContext::default();
    context.observe_through(Dot::new(Actor(1), 5));
    context.observe(Dot::new(Actor(2), 7));
    context
}

#[test]
fn context_has_fixed_bytes() {
    let hash = KeyspaceId::of("carts").bind_hash(key_hash(b"key"));
    let bytes = pin_written("context", |into| {
        build_context().encode(hash, 9, into).unwrap();
    });
    assert_eq!(CausalContext::decode(&bytes, hash, 9), Ok(build_context()));
}

#[test]
fn cursor_has_fixed_bytes() {
    let bytes = pin_written("cursor", |into| CURSOR.encode(KeyspaceId(17), b"prefix", 16, into));
    assert_eq!(Cursor::decode(&bytes, KeyspaceId(17), b"prefix", 16), Ok(CURSOR));
}

#[test]
fn newer_cursor_is_told_from_a_damaged_one() {
    let refuse = |bytes: &[u8]| Cursor::decode(bytes, KeyspaceId(0), b"", 16).unwrap_err();
    let mut bytes = Vec::new();
    CURSOR.encode(KeyspaceId(0), b"", 16, &mut bytes);
    bytes[0] = 9;
    assert_eq!(refuse(&bytes), CursorError::Damaged);
    let (payload, checksum) = bytes.split_last_chunk_mut().unwrap();
    *checksum = crc32c::crc32c(payload).to_le_bytes();
    assert!(refuse(&bytes).to_string().contains("a newer release"));
}

/// Has a sibling of each kind that sums and digests distinguish.
pub fn encode_object() -> Vec<u8> {
    let sibling = |counter| Sibling {
        dot: Dot::new(Actor(1), counter),
        hlc: Hlc(8),
        tombstone: false,
        repeated: false,
        typed: false,
        token: None,
        expiry: Expiry::NEVER,
        value: Vec::new(),
    };
    let siblings = vec![
        sibling(1),
        Sibling { tombstone: true, ..sibling(2) },
        Sibling { tombstone: true, typed: true, ..sibling(3) },
        Sibling { expiry: Expiry(10), ..sibling(4) },
        Sibling { expiry: Expiry(30), ..sibling(5) },
    ];
    let mut object = Vec::new();
    Object { context: build_context(), siblings, ..Object::default() }.encode(&mut object).unwrap();
    object
}

#[test]
fn sums_and_digests_have_fixed_bytes() {
    let object = encode_object();
    let hash = key_hash(b"key");
    pin_bytes("derived.leaf", &[leaf_of(hash)]);
    pin_bytes("derived.leaf_sum", &compute_contribution(hash, Some(&object)).to_le_bytes());
    pin_bytes("derived.repair_digest", &compute_digest(hash, &object, 20).to_le_bytes());
    pin_bytes("derived.read_digest", &hash_object(&object).to_le_bytes());
}

#[test]
fn users_file_has_fixed_bytes() {
    let text = r#"[admin]
certificate = true
grants = ["read:carts"]

[shop]
grants = ["read,write,list:default/shop/"]
password = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0c2FsdA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
"#;
    let written = format_users(&parse_users(text).unwrap());
    assert_eq!(pin_bytes("users_file", written.as_bytes()), text.as_bytes());
}

#[test]
fn forgotten_dots_have_fixed_bytes() {
    for (name, coverage) in [("vector", Coverage::UpToDot), ("single", Coverage::SingleDot)] {
        let dot = Dot::new(Actor(2), 3);
        let mut loaded = ForgottenDots::new(1);
        ForgottenDots::new(1).insert(b"key", dot, coverage, |key, counter| {
            loaded.load_record(&pin_bytes(&format!("forgotten.{name}"), &key), counter.unwrap());
        });
        assert!(loaded.contains(b"key", dot));
    }
}
