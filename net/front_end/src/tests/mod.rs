//! Tests of whole connections. They are in the library, because each test program costs a link.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

mod http;
mod openapi;
#[path = "../../../tests/fake/replies.rs"]
mod replies;
mod resp;
mod resp_node_state;

use std::collections::BTreeSet;

use proptest::prelude::*;

use crate::TokenSource;

#[test]
fn low_bits_of_drawn_bytes_vary_on_one_connection() {
    let mut tokens = TokenSource { seed: [7, 9] };
    assert!(BTreeSet::from_iter((0..64).map(|_| tokens.draw_byte() & 7)).len() > 4);
}

proptest! {
    #[test]
    fn random_bytes_do_not_panic(input in prop::collection::vec(any::<u8>(), 0..=300)) {
        crate::fuzz::ENTRIES.iter().for_each(|(_, entry)| entry(&input));
    }
}

use coronet_wire::Limits;
use coronet_wire::codec::{Request, SelectiveGet};

use crate::QueuedRequest;

/// The frames in which a client of the binary protocol would send the requests.
fn encode_frames<'a>(requests: impl IntoIterator<Item = QueuedRequest<'a>>) -> Vec<u8> {
    let mut frames = Vec::new();
    for QueuedRequest { packed, content } in requests {
        match packed.unpack(content, &Limits::default()).unwrap() {
            (Request::Get { key }, selection @ [_, ..]) => {
                SelectiveGet { key, selection }.start_frame(&packed.header, &mut frames).finish()
            }
            (request, _) => request.encode(&packed.header, packed.token.as_ref(), &mut frames),
        };
    }
    frames
}
