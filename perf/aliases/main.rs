//! Builds a response with one value of 1 KiB, and reads it under a field's new or old name.
#![allow(deprecated, dead_code)]

#[path = "../../tools/probe/src/legacy.rs"]
mod legacy;

use std::hint::black_box;

pub struct Aliased {
    siblings: Vec<Vec<u8>>,
}

alias_fields!(Aliased { versions => siblings: Vec<Vec<u8>>, });

struct Doubled {
    siblings: Vec<Vec<u8>>,
    versions: Vec<Vec<u8>>,
}

fn main() {
    let read: fn(Vec<Vec<u8>>) -> usize = match std::env::args().nth(1).as_deref() {
        Some("alias") => |siblings| black_box(Aliased { siblings }).versions.len(),
        Some("second-field") => {
            |siblings| black_box(Doubled { versions: siblings.clone(), siblings }).versions.len()
        }
        _ => |siblings| black_box(Aliased { siblings }).siblings.len(),
    };
    for _ in 0..1_000_000 {
        black_box(read(vec![black_box(&[7; 1024]).to_vec()]));
    }
}
