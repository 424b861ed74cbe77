//! Decodes the bodies of replies into the JSON of the vectors.

use coronet_net::Op;
use coronet_net::codec::{ChangedKey, GetReply, MutateReply, ReplySibling, WatchPage};
use coronet_ring::Expiry;
use coronet_text::TypedJson;
use serde_json::{Value, json};

/// `None` for operations other than GET, MUTATE and WATCH.
pub fn decode_body(op: Op, body: &[u8]) -> Option<Value> {
    match op {
        Op::Get => Some(decode_siblings(body)),
        Op::Mutate => {
            let reply = MutateReply::decode(body).unwrap();
            Some(json!({ "hlc": reply.hlc.0, "result": reply.result }))
        }
        Op::Watch => Some(decode_page(body)),
        _ => None,
    }
}

fn decode_page(body: &[u8]) -> Value {
    let page = WatchPage::decode(body).unwrap();
    let changes: Vec<Value> = page.changes.iter().map(decode_change).collect();
    json!({
        "is_caught_up": page.is_caught_up,
        "missing_nodes": page.missing_nodes,
        "position": decode_text(page.position),
        "changes": changes,
    })
}

fn decode_change(change: &ChangedKey<'_>) -> Value {
    let (hlc, reply) = change.object.split_first_chunk::<8>().unwrap();
    let mut fields = decode_siblings(reply);
    fields["key"] = json!(decode_text(change.key));
    fields["hlc"] = json!(u64::from_le_bytes(*hlc));
    fields
}

fn decode_siblings(body: &[u8]) -> Value {
    let reply = GetReply::decode(body).unwrap();
    let siblings: Vec<Value> = reply.iter().map(decode_sibling).collect();
    json!({ "siblings": siblings, "context": decode_text(reply.context()) })
}

fn decode_sibling(sibling: ReplySibling<'_>) -> Value {
    let expires_at = (sibling.expiry != Expiry::NEVER).then_some(sibling.expiry.0 / 1000);
    let mut fields = json!({ "hlc": sibling.hlc.0, "expires_at": expires_at });
    match sibling.decode_typed_value() {
        Some(typed) => fields["typed"] = TypedJson::from(&typed).value,
        None => fields["value"] = json!(decode_text(sibling.value)),
    }
    fields
}

fn decode_text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}
