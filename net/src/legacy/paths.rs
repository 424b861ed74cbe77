//! Paths of release 57a38a05, by the public module that exports them.
//!
//! Enums are exported again instead of aliased, so that `use Old::Variant` works.

pub mod root {
    use crate::{ReplyHeader, RequestHeader};

    pub use crate::ParseOutcome as Parsed;
    #[deprecated(note = "use `ReplyHeader`")]
    pub type ReplyHead = ReplyHeader;
    #[deprecated(note = "use `RequestHeader`")]
    pub type RequestHead = RequestHeader;
}

pub mod client {
    use crate::client::{ClientBuilder, GetResponse, PutResponse, Sibling};

    #[deprecated(note = "use `ClientBuilder`")]
    pub type Builder = ClientBuilder;
    #[deprecated(note = "use `GetResponse`")]
    pub type Found = GetResponse;
    #[deprecated(note = "use `PutResponse`")]
    pub type Stored = PutResponse;
    #[deprecated(note = "use `Sibling`")]
    pub type Version = Sibling;
}

pub mod codec {
    use crate::codec::{
        DeleteBody, GetReply, GetReplyWriter, ListBody, ListEntries, ListEntry, ListPageWriter,
        MAX_CHECKPOINT_NAME_BYTES, MultiGetResult, MultiGetResults, MultiGetWriter, PutBody,
        PutReply, ReplySibling, ReplySiblings,
    };

    pub use crate::codec::AdminRequest as Admin;
    #[deprecated(note = "use `DeleteBody`")]
    pub type Delete<'a> = DeleteBody<'a>;
    #[deprecated(note = "use `ListEntries`")]
    pub type Entries<'a> = ListEntries<'a>;
    #[deprecated(note = "use `ListEntry`")]
    pub type Entry<'a> = ListEntry<'a>;
    #[deprecated(note = "use `ListBody`")]
    pub type ListRequest<'a> = ListBody<'a>;
    #[deprecated(note = "use `MAX_CHECKPOINT_NAME_BYTES`")]
    pub const MAX_CHECKPOINT_NAME: usize = MAX_CHECKPOINT_NAME_BYTES;
    #[deprecated(note = "use `MultiGetResult`")]
    pub type MultiEntry<'a> = MultiGetResult<'a>;
    #[deprecated(note = "use `MultiGetResults`")]
    pub type MultiResults<'a> = MultiGetResults<'a>;
    #[deprecated(note = "use `MultiGetWriter`")]
    pub type MultiWriter<'a> = MultiGetWriter<'a>;
    #[deprecated(note = "use `ListPageWriter`")]
    pub type PageWriter<'a> = ListPageWriter<'a>;
    #[deprecated(note = "use `PutBody`")]
    pub type Put<'a> = PutBody<'a>;
    #[deprecated(note = "use `ReplySibling`")]
    pub type VersionRef<'a> = ReplySibling<'a>;
    #[deprecated(note = "use `GetReply`")]
    pub type Versions<'a> = GetReply<'a>;
    #[deprecated(note = "use `ReplySiblings`")]
    pub type VersionsIter<'a> = ReplySiblings<'a>;
    #[deprecated(note = "use `GetReplyWriter`")]
    pub type VersionsWriter<'a> = GetReplyWriter<'a>;
    #[deprecated(note = "use `PutReply`")]
    pub type Written<'a> = PutReply<'a>;
    #[deprecated(note = "use `is_valid_checkpoint_name`")]
    pub fn is_checkpoint_name(name: &str) -> bool {
        crate::codec::is_valid_checkpoint_name(name)
    }
    #[deprecated(note = "use `negotiate_version`")]
    pub fn negotiate(min_version: u8, max_version: u8) -> Option<u8> {
        crate::codec::negotiate_version(min_version, max_version)
    }
}

pub mod frame {
    use crate::frame::{ReplyHeader, RequestHeader};

    pub use crate::Durability;
    pub use crate::QuorumMode;
    pub use crate::frame::ParseOutcome as Parsed;
    #[deprecated(note = "use `ReplyHeader`")]
    pub type ReplyHead = ReplyHeader;
    #[deprecated(note = "use `RequestHeader`")]
    pub type RequestHead = RequestHeader;
}

pub mod fuzz {

    #[deprecated(note = "use `check_context`")]
    pub fn context(bytes: &[u8]) {
        crate::fuzz::check_context(bytes);
    }
    #[deprecated(note = "use `check_cursor`")]
    pub fn cursor(bytes: &[u8]) {
        crate::fuzz::check_cursor(bytes);
    }
    #[deprecated(note = "use `check_gossip`")]
    pub fn gossip(bytes: &[u8]) {
        crate::fuzz::check_gossip(bytes);
    }
    #[deprecated(note = "use `check_object`")]
    pub fn object(bytes: &[u8]) {
        crate::fuzz::check_object(bytes);
    }
    #[deprecated(note = "use `check_peer_message`")]
    pub fn peer_message(bytes: &[u8]) {
        crate::fuzz::check_peer_message(bytes);
    }
    #[deprecated(note = "use `check_peer_stream`")]
    pub fn peer_stream(bytes: &[u8]) {
        crate::fuzz::check_peer_stream(bytes);
    }
    #[deprecated(note = "use `check_placement`")]
    pub fn placement(bytes: &[u8]) {
        crate::fuzz::check_placement(bytes);
    }
    #[deprecated(note = "use `check_reply_bodies`")]
    pub fn reply_bodies(body: &[u8]) {
        crate::fuzz::check_reply_bodies(body);
    }
    #[deprecated(note = "use `check_reply_stream`")]
    pub fn reply_stream(bytes: &[u8]) {
        crate::fuzz::check_reply_stream(bytes);
    }
    #[deprecated(note = "use `check_request_bodies`")]
    pub fn request_bodies(body: &[u8]) {
        crate::fuzz::check_request_bodies(body);
    }
    #[deprecated(note = "use `check_request_stream`")]
    pub fn request_stream(bytes: &[u8]) {
        crate::fuzz::check_request_stream(bytes);
    }
}

pub mod limits {
    use crate::limits::{
        MAX_CLIENT_NAME_BYTES, MAX_ERROR_TEXT_BYTES, MAX_LIST_PAGE_ENTRIES, MAX_LIST_PAGES,
        MAX_MULTI_GET_KEYS, PRE_HELLO_MAX_FRAME_BYTES,
    };

    #[deprecated(note = "use `MAX_LIST_PAGES`")]
    pub const MAX_CREDIT: u16 = MAX_LIST_PAGES;
    #[deprecated(note = "use `MAX_ERROR_TEXT_BYTES`")]
    pub const MAX_ERROR_TEXT: usize = MAX_ERROR_TEXT_BYTES;
    #[deprecated(note = "use `MAX_MULTI_GET_KEYS`")]
    pub const MAX_KEYS: u16 = MAX_MULTI_GET_KEYS;
    #[deprecated(note = "use `MAX_CLIENT_NAME_BYTES`")]
    pub const MAX_NAME: usize = MAX_CLIENT_NAME_BYTES;
    #[deprecated(note = "use `MAX_LIST_PAGE_ENTRIES`")]
    pub const MAX_PAGE: u32 = MAX_LIST_PAGE_ENTRIES;
    #[deprecated(note = "use `PRE_HELLO_MAX_FRAME_BYTES`")]
    pub const PRE_HELLO_MAX_FRAME: u32 = PRE_HELLO_MAX_FRAME_BYTES;
}

pub mod peer {
    use crate::peer::{FRAME_HEADER_BYTES, PeerHandshake};

    pub use crate::peer::HandshakeError as Refused;
    #[deprecated(note = "use `FRAME_HEADER_BYTES`")]
    pub const FRAME_HEAD: usize = FRAME_HEADER_BYTES;
    #[deprecated(note = "use `PeerHandshake`")]
    pub type Greeting = PeerHandshake;
}

pub mod peer_greeting {
    use crate::peer::PeerHandshake;

    pub use crate::peer::HandshakeError as Refused;
    #[deprecated(note = "use `peer::PeerHandshake`")]
    pub type Greeting = PeerHandshake;
}

pub mod peer_frame {
    use crate::peer::FRAME_HEADER_BYTES;

    #[deprecated(note = "use `peer::FRAME_HEADER_BYTES`")]
    pub const FRAME_HEAD: usize = FRAME_HEADER_BYTES;
}
