//! `coronet blob`.

use coronet_lsm::inspect::check_blob_file;
use serde::Serialize;

use super::{DumpCommand, check_files};
use crate::common::exit::{CliError, Exit};
use crate::common::json_bytes::JsonBytes;

/// The pieces of a value have the same sequence number, and the first has the key.
#[derive(Serialize)]
struct PieceJson {
    key: JsonBytes,
    seq: u64,
    value: JsonBytes,
    offset: u64,
}

pub fn run(DumpCommand::Dump(args): &DumpCommand) -> Result<Exit, CliError> {
    check_files(args, |_, bytes, out| {
        let report = check_blob_file(bytes, |offset, piece| {
            let key = JsonBytes::of(piece.key);
            let item =
                PieceJson { key, seq: piece.seq.0, value: JsonBytes::of(piece.value), offset };
            out.print(&item, || {
                let key = piece.key.escape_ascii();
                format!("{key}\t{}\t{offset}\t{}", item.seq, piece.value.escape_ascii())
            });
        });
        report.findings
    })
}
