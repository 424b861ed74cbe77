//! The vectors of WATCH.

use coronet_net::codec::{ChangeFormat, ChangedKey, GetReplyWriter, Request, WatchBody, WatchPage};
use coronet_net::{Op, TypedValue};
use coronet_ring::feed::position::FeedOrigin;
use coronet_ring::{Conflicts, Hlc, KeyspaceId};

use super::data_types::write_typed_value;
use super::frames::{encode_ok, encode_plain, encode_request, write_value};

const WRITTEN_AT: Hlc = Hlc(0x0102);

pub fn encode_requests() -> Vec<(&'static str, Vec<u8>)> {
    let now = WatchBody {
        origin: FeedOrigin::Now,
        format: ChangeFormat::GetReply,
        wait_ms: 1000,
        prefix: b"user/",
        position: b"",
    };
    let oldest = WatchBody { origin: FeedOrigin::Oldest, prefix: b"", ..now };
    let resumed = WatchBody { position: b"position", ..now };
    vec![
        ("watch request from now", encode_plain(Request::Watch(now))),
        (
            "watch request from the oldest change",
            encode_request(Request::Watch(oldest), None, |header| {
                header.keyspace = KeyspaceId::of("carts");
            }),
        ),
        ("watch request from a position", encode_plain(Request::Watch(resumed))),
    ]
}

pub fn encode_replies() -> Vec<(&'static str, Vec<u8>)> {
    let value = encode_state(|body| write_value(body, b"anna"));
    let deletion = encode_state(|body| GetReplyWriter::new(body).finish(|it| it.extend(b"ctx")));
    let counter = encode_state(|body| write_typed_value(body, &TypedValue::Counter(-2)));
    let put = ChangedKey { key: b"user/1", object: &value };
    let changes = vec![
        put,
        ChangedKey { key: b"user/2", object: &deletion },
        ChangedKey { key: b"user/3", object: &counter },
    ];
    let empty = WatchPage { position: b"position", ..WatchPage::default() };
    vec![
        (
            "watch reply without changes",
            encode_page(WatchPage { is_caught_up: true, ..empty.clone() }),
        ),
        (
            "watch reply with a value, a deletion and a counter",
            encode_page(WatchPage { missing_nodes: 1, changes, ..empty.clone() }),
        ),
        (
            "watch reply under last write wins",
            encode_page(WatchPage {
                conflicts: Conflicts::LastWriteWins,
                changes: vec![put],
                ..empty
            }),
        ),
    ]
}

fn encode_page(page: WatchPage<'_>) -> Vec<u8> {
    encode_ok(Op::Watch, |body| page.write(body))
}

/// Encodes the state of a key in [`ChangeFormat::GetReply`].
fn encode_state(write_reply: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut state = WRITTEN_AT.0.to_le_bytes().to_vec();
    write_reply(&mut state);
    state
}
