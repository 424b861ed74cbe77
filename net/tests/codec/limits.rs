//! Bodies beyond a limit, and frames that are refused.

use super::*;

fn decode_body(op: Op, body: &[u8]) -> Result<Request<'_>, DecodeError> {
    let frame = RequestFrame { header: RequestHeader::new(op, 1), token: None, body };
    Request::decode(&frame, &LIMITS)
}

#[test]
fn request_beyond_a_limit_is_refused() {
    let put = |key: usize, context: usize, value: usize| {
        let mut body = (key as u32).to_le_bytes().to_vec();
        body.extend_from_slice(&(context as u16).to_le_bytes());
        body.resize(body.len() + key + context + value, 7);
        body
    };
    assert!(decode_body(Op::Put, &put(64, 0, 256)).is_ok());
    let too_many = (MAX_MULTI_GET_KEYS + 1).to_le_bytes();
    for (op, body, error) in [
        (Op::Put, put(65, 0, 0), DecodeError::KeyTooLarge { len: 65, limit: 64 }),
        (Op::Delete, put(65, 0, 0), DecodeError::KeyTooLarge { len: 65, limit: 64 }),
        (Op::Put, put(1, 0, 257), DecodeError::ValueTooLarge { len: 257, limit: 256 }),
        (Op::Delete, put(1, 0, 257), DecodeError::Trailing(257)),
        (Op::Put, put(0, 0, 1), DecodeError::EmptyKey),
        (Op::Put, put(1, 60_000, 0), DecodeError::ContextTooLarge(60_000)),
        // A forged length is refused before any bytes are taken.
        (Op::Get, vec![0xff; 4], DecodeError::KeyTooLarge { len: u32::MAX, limit: 64 }),
        (Op::Stats, b"x".to_vec(), DecodeError::Trailing(1)),
        (Op::MultiGet, too_many.to_vec(), DecodeError::OutOfBounds("number of keys")),
        (Op::MultiGet, vec![0, 0], DecodeError::OutOfBounds("number of keys")),
    ] {
        assert_eq!(decode_body(op, &body), Err(error), "{op}");
    }
    let list = |page_limit, credit| {
        let mut body = Vec::new();
        ListBody { page_limit, credit, prefix: b"", cursor: b"" }.write(&mut body);
        body
    };
    assert!(decode_body(Op::List, &list(1, 1)).is_ok());
    for bad in
        [list(0, 1), list(MAX_LIST_PAGE_ENTRIES + 1, 1), list(1, 0), list(1, MAX_LIST_PAGES + 1)]
    {
        assert!(matches!(decode_body(Op::List, &bad), Err(DecodeError::OutOfBounds(_))));
    }
    let mut keys = KeyListBuf::new();
    for _ in 0..MAX_MULTI_GET_KEYS {
        assert!(keys.push(b"k"));
    }
    assert!(!keys.push(b"k"), "full");
    assert_eq!(keys.len(), usize::from(MAX_MULTI_GET_KEYS));
}

#[test]
fn frame_length_is_checked_before_the_frame_arrives() {
    let parse = |len: u32, limit| RequestFrame::parse(&len.to_le_bytes(), limit).err();
    assert_eq!(parse(PRE_HELLO_MAX_FRAME_BYTES - 4, PRE_HELLO_MAX_FRAME_BYTES), None);
    let over = parse(PRE_HELLO_MAX_FRAME_BYTES - 3, PRE_HELLO_MAX_FRAME_BYTES).unwrap();
    assert_eq!(over.code(), ErrorCode::FrameTooLarge);
    let longest = parse(u32::MAX, u32::MAX).unwrap();
    assert!(longest.is_fatal());
    assert_eq!(longest.code(), ErrorCode::FrameTooLarge);
    assert_eq!(parse(36, PRE_HELLO_MAX_FRAME_BYTES), None);
    assert_eq!(parse(35, PRE_HELLO_MAX_FRAME_BYTES).unwrap().code(), ErrorCode::BadFrame);
}

/// Parses a PING that `change` modified, with a valid checksum.
fn parse_ping(change: impl FnOnce(&mut [u8])) -> FrameError {
    let mut frame = Vec::new();
    Request::Ping(b"x").encode(&RequestHeader::new(Op::Ping, 77), None, &mut frame);
    change(&mut frame);
    let crc = crc32c::crc32c(&frame[8..]);
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    RequestFrame::parse(&frame, 1000).unwrap_err()
}

#[test]
fn refused_frame_leaves_the_stream_usable() {
    let cases: [(FrameError, ErrorCode); 6] = [
        (parse_ping(|frame| frame[8] = 2), ErrorCode::UnsupportedVersion),
        (parse_ping(|frame| frame[9] = 200), ErrorCode::UnknownOp),
        (parse_ping(|frame| frame[10] = 0x80), ErrorCode::InvalidArgument),
        (parse_ping(|frame| frame[11] = 0x80), ErrorCode::BadFrame),
        (parse_ping(|frame| frame[28] = 3), ErrorCode::InvalidArgument),
        (parse_ping(|frame| frame[10] = 1), ErrorCode::BadFrame), // TOKEN flag without a token
    ];
    for (error, code) in cases {
        assert_eq!(error.code(), code, "{error}");
        assert!(!error.is_fatal());
        let FrameError::Refused { request_id, consumed, .. } = error else { panic!() };
        assert_eq!(request_id, 77);
        assert_eq!(consumed, 41);
    }
    let mut request = Vec::new();
    Request::Stats.encode(&RequestHeader::new(Op::Stats, 5), None, &mut request);
    let error = ReplyFrame::parse(&request, 1000).unwrap_err();
    assert_eq!(error.code(), ErrorCode::BadFrame);
}

#[test]
fn dropped_writer_removes_its_frame() {
    let mut out = b"before".to_vec();
    let mut frame = FrameWriter::reply(&mut out, &ReplyHeader::new(1, 2, Status::Ok));
    assert!(frame.is_empty());
    frame.body().extend_from_slice(b"body");
    assert!(!frame.is_empty());
    drop(frame);
    assert_eq!(out, b"before");
}

#[test]
fn newest_common_version_is_negotiated() {
    assert_eq!(negotiate_version(1, 1), Some(1));
    assert_eq!(negotiate_version(0, 9), Some(1));
    assert_eq!(negotiate_version(2, 9), None);
    assert_eq!(negotiate_version(0, 0), None);
    assert_eq!(negotiate_version(9, 1), None);
}

#[test]
fn long_text_is_truncated_at_a_character_boundary() {
    let text = "ä".repeat(1000);
    let mut body = Vec::new();
    ErrorReply { retry_after_ms: 1, text: &text }.write(&mut body);
    assert_eq!(ErrorReply::decode(&body).unwrap().text.len(), 1024);
    body.clear();
    Hello::new(CoreId::ANY, &text).write(&mut body);
    assert_eq!(Hello::decode(&body).unwrap().name.len(), 254);
}
