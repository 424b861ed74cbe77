//! Fields under their names in release 57a38a05.

use crate::client::{GetResponse, ListedKey, Sibling};
use crate::codec::ListEntry;
use crate::{ReplyFrame, ReplyHeader, RequestFrame, RequestHeader};
use coronet_ring::legacy::alias_fields;

alias_fields!(ReplyFrame<'a> {
    head => header: ReplyHeader,
});

alias_fields!(RequestFrame<'a> {
    head => header: RequestHeader,
});

alias_fields!(GetResponse {
    versions => siblings: Vec<Sibling>,
});

alias_fields!(ListedKey {
    versions => siblings: u16,
});

alias_fields!(ListEntry<'a> {
    versions => siblings: u16,
});
