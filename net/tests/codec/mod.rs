//! Frames and bodies: round trips, damage detection, limits.

mod limits;
mod multi_get;

use coronet_net::codec::{
    Cursor, CursorError, DecodeError, DeleteBody, ErrorReply, GetReply, GetReplyWriter, Hello,
    HelloReply, KeyListBuf, ListBody, ListEntry, ListPage, ListPageWriter, MultiGetResults,
    MultiGetWriter, PutBody, PutReply, ReplySibling, Request, RouteReply, StatsReply,
    negotiate_version,
};
use coronet_net::limits::{
    MAX_LIST_PAGE_ENTRIES, MAX_LIST_PAGES, MAX_MULTI_GET_KEYS, PRE_HELLO_MAX_FRAME_BYTES,
};
use coronet_net::{
    Consistency, Durability, ErrorCode, FrameError, FrameWriter, Limits, Op, ParseOutcome, Quorum,
    QuorumMode, ReplyFlags, ReplyFrame, ReplyHeader, RequestFlags, RequestFrame, RequestHeader,
    Status, fuzz,
};
use coronet_ring::{CoreId, Epoch, Expiry, Hlc, Incarnation, KeyspaceId, NodeId, PartitionId};
use proptest::prelude::*;

const LIMITS: Limits = Limits::new(64, 256);

fn generate_consistency() -> impl Strategy<Value = Consistency> {
    let durability =
        prop::sample::select(vec![None, Some(Durability::Durable), Some(Durability::Buffered)]);
    let mode = prop::sample::select(vec![None, Some(QuorumMode::Sloppy), Some(QuorumMode::Strict)]);
    (durability, mode, any::<bool>(), any::<bool>(), 0_u8..16).prop_map(
        |(durability, mode, lww, monotonic, racks)| Consistency {
            durability,
            mode,
            lww,
            monotonic,
            racks,
        },
    )
}

fn generate_sibling() -> impl Strategy<Value = (u64, bool, Option<u64>, Vec<u8>)> {
    (any::<u64>(), any::<bool>(), any::<Option<u64>>(), generate_bytes(0..=50))
}

prop_compose! {
    fn generate_request_header()(
        retry: bool, request_id: u64, deadline_us: u32, partition: u16, r: u8, w: u8,
        consistency in generate_consistency(), epoch: u64, keyspace: Option<u32>,
        first_attempt: Option<u64>, expiry: Option<u64>,
    ) -> RequestHeader {
        RequestHeader {
            op: Op::Ping,
            flags: if retry { RequestFlags::RETRY } else { RequestFlags::NONE },
            request_id,
            deadline_us,
            partition: PartitionId(partition),
            r: Quorum(r),
            w: Quorum(w),
            consistency,
            epoch: Epoch(epoch),
            keyspace: KeyspaceId(keyspace.unwrap_or_default()),
            first_attempt,
            expiry: expiry.map(Expiry),
        }
    }
}

prop_compose! {
    fn generate_reply_header()(
        op: u8, flags in 0_u16..128, request_id: u64, server_us: u32, partition: u16, acks: u8,
        racks: u8, status: u16, owner: u16, epoch: u64,
    ) -> ReplyHeader {
        ReplyHeader {
            op,
            flags: ReplyFlags(flags),
            request_id,
            server_us,
            partition: PartitionId(partition),
            acks,
            racks,
            status: Status::from_u16(status),
            owner: CoreId(owner),
            epoch: Epoch(epoch),
        }
    }
}

fn generate_bytes(len: std::ops::RangeInclusive<usize>) -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), len)
}

#[derive(Debug, Clone)]
struct RequestParts {
    key: Vec<u8>,
    context: Vec<u8>,
    value: Vec<u8>,
    keys: KeyListBuf,
    name: String,
    number: u32,
}

prop_compose! {
    fn generate_parts()(
        key in generate_bytes(1..=64), context in generate_bytes(0..=40),
        value in generate_bytes(0..=256),
        keys in prop::collection::vec(generate_bytes(1..=64), 1..9),
        name in "\\PC{0,20}", number: u32,
    ) -> RequestParts {
        let mut list = KeyListBuf::new();
        keys.iter().for_each(|key| assert!(list.push(key)));
        RequestParts { key, context, value, keys: list, name, number }
    }
}

fn build_requests(parts: &RequestParts) -> Vec<Request<'_>> {
    let RequestParts { key, context, value, keys, name, number } = parts;
    vec![
        Request::Ping(value),
        Request::Hello(Hello {
            min_version: 1,
            max_version: 9,
            wanted_core: CoreId(*number as u16),
            features: u64::from(*number),
            name,
            credentials: None,
        }),
        Request::Put(PutBody { key, context, value }),
        Request::Get { key },
        Request::Delete(DeleteBody { key, context }),
        Request::MultiGet(keys.as_list()),
        Request::List(ListBody {
            page_limit: number % MAX_LIST_PAGE_ENTRIES + 1,
            credit: *number as u16 % MAX_LIST_PAGES + 1,
            prefix: key,
            cursor: context,
        }),
        Request::Stats,
        Request::Topology,
        Request::Route { key },
    ]
}

proptest! {
    #[test]
    fn requests_round_trip(
        header in generate_request_header(), token: Option<[u8; 16]>, parts in generate_parts(),
    ) {
        let mut stream = Vec::new();
        for request in build_requests(&parts) {
            request.encode(&header, token.as_ref(), &mut stream);
        }
        let mut rest = &stream[..];
        for request in build_requests(&parts) {
            let Ok(ParseOutcome::Frame { frame, consumed }) =
                RequestFrame::parse(rest, LIMITS.max_frame)
            else { panic!() };
            let mut flags = header.flags;
            if token.is_some() {
                flags = flags | RequestFlags::TOKEN;
            }
            if header.first_attempt.is_some() {
                flags = flags | RequestFlags::FIRST_ATTEMPT;
            }
            if header.expiry.is_some() {
                flags = flags | RequestFlags::EXPIRY;
            }
            if header.keyspace != KeyspaceId::DEFAULT {
                flags = flags | RequestFlags::KEYSPACE;
            }
            prop_assert_eq!(frame.header, RequestHeader { op: request.op(), flags, ..header });
            prop_assert_eq!(frame.token, token.as_ref());
            prop_assert_eq!(Request::decode(&frame, &LIMITS), Ok(request));
            rest = &rest[consumed..];
        }
        prop_assert!(rest.is_empty());
        fuzz::check_request_stream(&stream);
    }

    #[test]
    fn truncated_request_reports_the_length_it_needs(
        header in generate_request_header(), parts in generate_parts(), pick: prop::sample::Index,
    ) {
        let mut stream = Vec::new();
        build_requests(&parts)[pick.index(9)].encode(&header, None, &mut stream);
        for cut in 0..stream.len() {
            let Ok(ParseOutcome::Incomplete { need }) =
                RequestFrame::parse(&stream[..cut], LIMITS.max_frame) else { panic!() };
            prop_assert!(need > cut);
            prop_assert!(need <= stream.len());
            prop_assert!(cut < 4 || need == stream.len());
        }
    }

    #[test]
    fn flipped_bit_is_detected(
        header in generate_request_header(), parts in generate_parts(), pick: prop::sample::Index,
        at: prop::sample::Index, bit in 0_u32..8,
    ) {
        let mut stream = Vec::new();
        build_requests(&parts)[pick.index(9)].encode(&header, None, &mut stream);
        let at = at.index(stream.len());
        stream[at] ^= 1_u8 << bit;
        // If the damage increased the length, the following bytes must not complete a frame.
        stream.extend_from_slice(&[0x5a; 300]);
        match RequestFrame::parse(&stream, LIMITS.max_frame) {
            Ok(ParseOutcome::Frame { frame, .. }) => panic!("{frame:?}"),
            Ok(ParseOutcome::Incomplete { .. }) => prop_assert!(at < 4),
            Err(error) => prop_assert!(error.is_fatal(), "{error}"),
        }
    }

    #[test]
    fn truncated_body_is_refused(
        parts in generate_parts(), pick: prop::sample::Index, cut: prop::sample::Index,
    ) {
        let mut stream = Vec::new();
        let request = build_requests(&parts)[pick.index(9)];
        request.encode(&RequestHeader::new(Op::Ping, 1), None, &mut stream);
        let body = &stream[40..];
        if body.is_empty() {
            return Ok(());
        }
        let frame = RequestFrame {
            header: RequestHeader::new(request.op(), 1),
            token: None,
            body: &body[..cut.index(body.len())],
        };
        match (request.op(), Request::decode(&frame, &LIMITS)) {
            // Payloads extend to the end of the frame, so a truncated one is valid.
            (Op::Ping, decoded) => prop_assert!(decoded.is_ok()),
            (Op::Put, Ok(Request::Put(put))) => prop_assert!(put.value.len() < parts.value.len()),
            (_, decoded) => prop_assert!(decoded.is_err(), "{decoded:?}"),
        }
    }

    #[test]
    fn replies_round_trip(header in generate_reply_header(), body in generate_bytes(0..=300)) {
        let mut stream = b"before".to_vec();
        let mut frame = FrameWriter::reply(&mut stream, &ReplyHeader::new(1, 2, Status::Ok));
        frame.body().extend_from_slice(&body);
        frame.set_reply_header(&header);
        prop_assert_eq!(frame.finish(), 40 + body.len());
        let Ok(ParseOutcome::Frame { frame, consumed }) = ReplyFrame::parse(&stream[6..], 1000)
        else { panic!() };
        prop_assert_eq!(consumed, stream.len() - 6);
        prop_assert_eq!(frame, ReplyFrame { header, body: &body });
    }

    #[test]
    fn random_bytes_do_not_panic(input in generate_bytes(0..=300)) {
        fuzz::ENTRIES.iter().for_each(|(_, entry)| entry(&input));
    }

    /// Random bytes rarely pass the checksum, so these frames get a valid one.
    #[test]
    fn random_frames_do_not_panic(
        mut frame in generate_bytes(40..=300), op in 0_u8..12, reply: bool,
    ) {
        let len = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&len.to_le_bytes());
        frame[8] = 1;
        frame[9] = op;
        frame[10] &= 3;
        frame[11] = if reply { 0x80 } else { 0 };
        frame[28] &= 0x1f;
        frame[29] &= 0x0f;
        frame[30..32].fill(0);
        let crc = crc32c::crc32c(&frame[8..]);
        frame[4..8].copy_from_slice(&crc.to_le_bytes());
        fuzz::ENTRIES.iter().for_each(|(_, entry)| entry(&frame));
    }

    #[test]
    fn get_reply_round_trips(
        siblings in prop::collection::vec(generate_sibling(), 0..5),
        context in generate_bytes(0..=50), cut: prop::sample::Index,
    ) {
        let mut body = Vec::new();
        let mut writer = GetReplyWriter::new(&mut body);
        let expected = siblings.iter().map(|(hlc, tombstone, expiry, value)| ReplySibling {
            hlc: Hlc(*hlc),
            tombstone: *tombstone, typed: false,
            expiry: expiry.map_or(Expiry::NEVER, Expiry),
            value,
        });
        expected.clone().for_each(|sibling| writer.push(sibling));
        writer.finish(|into| into.extend_from_slice(&context));
        let read = GetReply::decode(&body).unwrap();
        prop_assert_eq!(read.len(), siblings.len());
        prop_assert_eq!(read.context(), &context[..]);
        prop_assert!(read.iter().eq(expected));
        prop_assert!(GetReply::decode(&body[..cut.index(body.len())]).is_err());
        body.push(0);
        prop_assert_eq!(GetReply::decode(&body), Err(DecodeError::Trailing(1)));
    }

    #[test]
    fn list_page_round_trips(
        keys in prop::collection::vec((generate_bytes(1..=30), any::<u16>(), any::<u64>()), 0..6),
        cursor in generate_bytes(0..=40), cut: prop::sample::Index,
    ) {
        let entry = |(key, siblings, number): &(Vec<u8>, u16, u64)| {
            (key.clone(), *siblings, *number, Hlc(number ^ 1))
        };
        let mut body = Vec::new();
        let mut writer = ListPageWriter::new(&mut body);
        for (key, siblings, bytes, hlc) in keys.iter().map(entry) {
            writer.push(ListEntry { key: &key, siblings, bytes, hlc });
        }
        writer.finish(|into| into.extend_from_slice(&cursor));
        let page = ListPage::decode(&body).unwrap();
        prop_assert_eq!(page.len(), keys.len());
        prop_assert_eq!(page.cursor(), &cursor[..]);
        for (read, (key, siblings, bytes, hlc)) in page.entries().zip(keys.iter().map(entry)) {
            prop_assert_eq!(read, ListEntry { key: &key, siblings, bytes, hlc });
        }
        prop_assert!(ListPage::decode(&body[..cut.index(body.len())]).is_err());
    }

    #[test]
    fn cursor_round_trips_and_damage_is_detected(
        partition in 0_u16..1024, keyspace: u32, tail in generate_bytes(0..=30),
        at: prop::sample::Index, bit in 0_u32..8,
    ) {
        let last_key = [b"p/", &tail[..]].concat();
        let cursor = Cursor { partition: PartitionId(partition), last_key: &last_key };
        let mut bytes = Vec::new();
        let here = KeyspaceId(keyspace);
        fn decode<'a>(
            bytes: &'a [u8], keyspace: KeyspaceId, prefix: &str, partitions: u32,
        ) -> Result<Cursor<'a>, CursorError> {
            Cursor::decode(bytes, keyspace, prefix.as_bytes(), partitions)
        }
        cursor.encode(here, b"p/", 1024, &mut bytes);
        prop_assert_eq!(decode(&bytes, here, "p/", 1024), Ok(cursor));
        let elsewhere = KeyspaceId(keyspace ^ 5);
        prop_assert_eq!(decode(&bytes, elsewhere, "p/", 1024), Err(CursorError::OtherPrefix));
        prop_assert_eq!(decode(&bytes, here, "q/", 1024), Err(CursorError::OtherPrefix));
        prop_assert_eq!(decode(&bytes, here, "p/", 512), Err(CursorError::Partitions(512)));
        let at = at.index(bytes.len());
        prop_assert_eq!(decode(&bytes[..at], here, "p/", 1024), Err(CursorError::Damaged));
        bytes[at] ^= 1_u8 << bit;
        prop_assert_eq!(decode(&bytes, here, "p/", 1024), Err(CursorError::Damaged));
    }

    #[test]
    fn other_replies_round_trip(
        number: u64, name in "\\PC{0,20}", context in generate_bytes(0..=30),
    ) {
        let mut body = Vec::new();
        let hello = HelloReply {
            version: 1,
            core: CoreId(number as u16),
            partitions: number as u32,
            epoch: Epoch(number),
            node_id: NodeId(u128::from(number) << 9),
            incarnation: Incarnation(number),
            features: number,
            limits: Limits { max_frame: 1, max_reply: 2, max_key: 3, max_value: number as u32 },
            in_flight: 5,
            ports: vec![number as u16; (number % 7) as usize],
            wall_micros: number,
        };
        hello.write(&mut body);
        prop_assert_eq!(HelloReply::decode(&body), Ok(hello));
        prop_assert!(HelloReply::decode(&body[..body.len() - 1]).is_err());
        body.push(1); // a later version's field
        prop_assert!(HelloReply::decode(&body).is_ok());

        body.clear();
        let error = ErrorReply { retry_after_ms: number as u32, text: &name };
        error.write(&mut body);
        prop_assert_eq!(ErrorReply::decode(&body), Ok(error));

        body.clear();
        PutReply::write(&mut body, Hlc(number), |into| into.extend_from_slice(&context));
        let written = PutReply { hlc: Hlc(number), context: &context };
        prop_assert_eq!(PutReply::decode(&body), Ok(written));

        body.clear();
        StatsReply::write(&mut body, [(&name[..], number), ("other", 1)]);
        let stats = StatsReply::decode(&body).unwrap();
        prop_assert_eq!(stats.counters, vec![(name, number), ("other".to_owned(), 1)]);

        body.clear();
        let route = RouteReply {
            partition: PartitionId(number as u16),
            core: CoreId(1),
            epoch: Epoch(number),
            node_id: NodeId(7),
        };
        route.write(&mut body);
        prop_assert_eq!(RouteReply::decode(&body), Ok(route));
    }
}
