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
