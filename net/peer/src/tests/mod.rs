//! Tests of the wire format. They are in the library, because each test program costs a link.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

mod call_bytes;
#[path = "../../../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
mod peer;

use proptest::prelude::*;

proptest! {
    #[test]
    fn random_bytes_do_not_panic(input in prop::collection::vec(any::<u8>(), 0..=300)) {
        crate::fuzz::ENTRIES.iter().for_each(|(_, entry)| entry(&input));
    }
}
