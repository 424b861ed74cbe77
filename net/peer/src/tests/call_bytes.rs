//! Fixed bytes of calls, replies and records. `tools/tests/releases/peer_bytes.rs` has the others.

use std::time::Duration;

use coronet_ring::causality::repetition::{Repetition, toggle_binding};
use coronet_ring::causality::replacement::Base;
use coronet_ring::causality::second_step::FirstStep;
use coronet_ring::causality::update::{AppliedChange, Change, WriteKind};
use coronet_ring::collection::collected::CollectedDots;
use coronet_ring::consensus::{
    Action, Batch, BatchStep, Condition, ConditionalWrite, RecordValue, ScriptAccess, ScriptCall,
    ScriptForm,
};
use coronet_ring::data_types::Mutation;
use coronet_ring::gossip::runs::Runs;
use coronet_ring::leaves::{LeafSet, LeafSums};
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::inventory::{
    GarbagePlaces, InventoryRequest, KeyspaceTotal, Totals, TotalsRequest,
};
use coronet_ring::rpc::listing::{Chunk, ChunkLimit, KeySummary, PartitionKeys};
use coronet_ring::rpc::operation::{Operation, Purpose, Terms, Verdict, Write};
use coronet_ring::rpc::register::{Content, Register};
use coronet_ring::rpc::repair_log::LogPosition;
use coronet_ring::rpc::step::{
    EncodedStep, Extent, HandoverRequest, Premise, Promise, RegisterPage, Step, StoreRole, Wish,
    write_commit,
};
use coronet_ring::rpc::sums::{LogPage, SumsRequest, SumsSnapshot};
use coronet_ring::rpc::{
    Advertisement, AppliedWrite, Call, CallKind, ClientWrite, Durability, Note, Preface, Reply,
    RespAddress, WriteResult,
};
use coronet_ring::{
    Actor, CausalContext, Conflicts, Cycle, Dot, Expiry, Hlc, KeyspaceId, NodeId, PartitionId,
};
use coronet_wire::codec::AdminRequest;

use super::fixed_bytes::pin_bytes;
use crate::record::{Record, RecordAction};
use crate::{MessageError, PeerMessage, SettingsDigest};

/// Also checks that a cut message is refused, and that a later release can add a field.
fn pin_message(name: &str, message: &PeerMessage) {
    let bytes = pin_bytes(name, &encode(message));
    assert_eq!(PeerMessage::decode(&bytes).as_ref(), Ok(message));
    assert!((0..bytes.len()).all(|len| PeerMessage::decode(&bytes[..len]).is_err()), "{name}");
    let extended = [&bytes[..bytes.len() - 1], b"\x01\x7f\x05\0\0\0field"].concat();
    assert_eq!(PeerMessage::decode(&extended).as_ref(), Ok(message));
}

fn wrap_request(request: Call) -> PeerMessage {
    PeerMessage::Request {
        rpc_id: 1,
        topology: 2,
        timeout_us: 3,
        cycle: Cycle(4),
        keyspace: 5,
        partition: PartitionId(6),
        key: "key".into(),
        request,
    }
}

const POSITION: LogPosition = LogPosition { chunk: 7, offset: 8 };
const TOTALS: TotalsRequest = TotalsRequest { other: NodeId(7), end: 8, placed_since: 9 };

fn build_sums() -> Box<LeafSums> {
    Box::new(std::array::from_fn(|leaf| 3_u64.saturating_sub(leaf as u64)))
}

fn list_sums_requests() -> [(&'static str, SumsRequest); 7] {
    let leaves = LeafSet::from_range(3..=70);
    [
        ("compare", SumsRequest::Compare { known_total: None }),
        ("compare.known", SumsRequest::Compare { known_total: Some(7) }),
        ("snapshot", SumsRequest::Snapshot { leaves, is_transfer: false }),
        ("snapshot.transfer", SumsRequest::Snapshot { leaves, is_transfer: true }),
        ("residue", SumsRequest::Residue { leaves }),
        ("read_log", SumsRequest::ReadLog { leaves, before: POSITION, chunks: 9 }),
        ("align", SumsRequest::Align { stamp: 7, deltas: build_sums() }),
    ]
}

fn build_register(content: Content) -> Register {
    let mut register = Register::default();
    (register.ballot, register.key, register.content) = (7, "other".into(), content);
    register
}

fn build_proposal() -> Register {
    build_register(Content::Proposed { object: "object".into(), cycle: Cycle(8) })
}

fn build_register_page() -> RegisterPage {
    let mut page = RegisterPage::default();
    (page.highest, page.next) = (9, 10);
    page.registers = vec![build_proposal(), build_register(Content::Inherited)];
    page
}

fn build_promise(is_time_unsteady: bool) -> Promise {
    let mut promise = Promise { register: build_proposal(), ..Promise::default() };
    promise.copy = is_time_unsteady.then(|| "copy".into());
    (promise.highest, promise.wall_micros, promise.stable_point) = (9, 10, Hlc(11));
    promise.is_time_unsteady = is_time_unsteady;
    promise
}

fn build_bound() -> CollectedDots {
    let mut bound = CollectedDots::up_to(Hlc(7));
    bound.insert(Dot::new(Actor(8), 9), Hlc(10));
    bound.settle();
    bound.insert(Dot::new(Actor(8), 11), Hlc(12));
    bound
}

fn build_context() -> CausalContext {
    let mut context = CausalContext::default();
    context.observe_through(Dot::new(Actor(7), 8));
    context
}

fn list_operations() -> [(&'static str, Operation); 4] {
    let build = |purpose, write| {
        let mut operation = Operation::default();
        (operation.n, operation.purpose, operation.write) = (3, purpose, write);
        operation
    };
    let body = ConditionalWrite::new(Condition::Equal(b"old"), Action::Put(b"new")).encode();
    let mut write = Write { body, ..Write::default() };
    (write.context, write.token, write.first_attempt) = (build_context(), [9; 16], 10);
    (write.can_have_imports, write.surroundings.has_partners) = (true, true);
    write.max_value_bytes = 11;
    let mut plain = write.clone();
    plain.repetition = Some(Repetition::GivenToken);
    (plain.rules.expiry, plain.ttl) = (Some(Expiry(12)), Some(Duration::from_millis(13)));
    (plain.conflicts, plain.surroundings.has_peers) = (Conflicts::LastWriteWins, true);
    (plain.can_have_imports, plain.surroundings.has_stale_nodes) = (false, true);
    (plain.is_plain, plain.rules.if_unchanged) = (true, true);
    [
        ("read", build(Purpose::Decision, None)),
        ("sweep", build(Purpose::Sweep, None)),
        ("write", build(Purpose::Decision, Some(write))),
        ("plain_mutation", build(Purpose::Decision, Some(plain))),
    ]
}

fn build_applied(result: Option<i64>) -> AppliedChange {
    let dot = Some(Dot::new(Actor(7), 8));
    AppliedChange {
        context: build_context(),
        hlc: Hlc(9),
        is_retry: true,
        dot,
        siblings: 2,
        result,
    }
}

/// Of a deletion with a token, or else of this removal.
fn build_first_step(removal: Option<&[u8]>) -> FirstStep<'_> {
    let change = match removal {
        None => Change { token: Some(&[1; 16]), ..Change::default().with_replace(true) },
        value => Change { kind: WriteKind::Mutation, value, ..Change::default() },
    };
    FirstStep::describe(&change, &build_applied(None)).unwrap()
}

fn build_chunk() -> Chunk {
    let entries = vec![KeySummary { key: "key".into(), object: "object".into() }];
    let keys = |is_complete| PartitionKeys { entries: entries.clone(), is_complete };
    let mut chunk = Chunk { requested: keys(true), ahead: Vec::new() };
    chunk.add_partition(PartitionId(7), PartitionKeys::EMPTY);
    chunk.add_partition(PartitionId(8), keys(true));
    chunk.add_partition(PartitionId(10), keys(false));
    chunk
}

fn build_totals() -> Totals {
    let keyspaces = vec![KeyspaceTotal { keyspace: KeyspaceId(7), n: 3, total: 8 }];
    Totals { is_incomplete: true, keyspaces }
}

fn build_places() -> GarbagePlaces {
    GarbagePlaces { end: 9, places: vec![(PartitionId(7), KeyspaceId(8))] }
}

/// The verdict of a read, and of a mutation.
fn list_verdicts() -> [(&'static str, Vec<u8>); 2] {
    let read = [&b"\x05\0\0\0found"[..], &7_u64.to_le_bytes()].concat();
    let mut context = Vec::new();
    build_context().encode(0, 0, &mut context).unwrap();
    let length = u32::try_from(context.len()).unwrap().to_le_bytes();
    let [hlc, result] = [8, -9_i64].map(i64::to_le_bytes);
    let written = [&read[..], &hlc, &length, &context, &[1], &result, &[0, 1]].concat();
    [("read", read), ("written", written)]
}

fn pin_call(name: &str, kind: CallKind, call: Call) {
    assert_eq!(call.kind(), kind, "{name}");
    pin_message(&format!("call.5.{name}"), &wrap_request(call));
}

fn pin_reply(name: &str, response: Reply) {
    pin_message(&format!("call_reply.5.{name}"), &PeerMessage::Response { rpc_id: 1, response });
}

fn encode(message: &PeerMessage) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.write(&mut bytes);
    bytes
}

#[test]
fn messages_of_repair_have_fixed_bytes() {
    use CallKind::*;
    let [plain, transfer] = [false, true].map(|is_transfer| Snapshot { is_transfer });
    let kinds = [Compare, Compare, plain, transfer, Residue, ReadLog, Align];
    for ((name, request), kind) in list_sums_requests().into_iter().zip(kinds) {
        pin_call(name, kind, Call::Sums(request));
    }
    pin_call("list_registers", ListRegisters, Call::Handover(HandoverRequest::List(7)));
    let adoption = HandoverRequest::Adopt(build_register_page());
    pin_call("adopt_registers", AdoptRegisters, Call::Handover(adoption));
    pin_call("exchange_collected", ExchangeCollected, Call::ExchangeCollected(build_bound()));
    pin_call("list_totals", ListTotals, Call::Inventory(InventoryRequest::Totals(TOTALS)));
    let garbage = InventoryRequest::Garbage(Cycle(7));
    pin_call("list_garbage_places", ListGarbagePlaces, Call::Inventory(garbage));

    let snapshot = SumsSnapshot { sums: build_sums(), head: POSITION, stamp: 9 };
    pin_reply("snapshot", Reply::Snapshot(snapshot));
    let page = LogPage { entries: "entries".into(), next: Some(POSITION), read_bytes: 9 };
    pin_reply("log_page", Reply::LogPage(page));
    pin_reply("log_page.last", Reply::LogPage(LogPage::default()));
    pin_reply("registers", Reply::Registers(build_register_page()));
    pin_reply("collected", Reply::Collected(build_bound()));
    pin_reply("totals", Reply::Totals(build_totals()));
    pin_reply("garbage_places", Reply::GarbagePlaces(build_places()));
}

#[test]
fn messages_of_rounds_have_fixed_bytes() {
    use CallKind::{Forward, Prepare, Store};
    for (name, wants_head, known) in
        [("prepare", false, None), ("prepare.head", true, None), ("prepare.known", false, Some(8))]
    {
        pin_call(
            name,
            Prepare,
            Call::Step(EncodedStep::prepare(
                7,
                b"other",
                Wish { wants_head, known, needs_note: false },
            )),
        );
    }
    pin_call(
        "store.accept",
        Store,
        Call::Step(EncodedStep::store(&build_proposal(), None, None, StoreRole::Vote)),
    );
    for (name, base) in [
        ("store.commit", None),
        ("store.commit.base", Some(Base { head: 8, sum: None })),
        ("store.commit.sum", Some(Base { head: 8, sum: Some(9) })),
    ] {
        let commit = EncodedStep::store(
            &build_register(Content::Committed),
            Some(b"object"),
            base,
            StoreRole::Vote,
        );
        assert!(matches!(commit.decode(), Step::Store { base: read, .. } if read == base));
        assert_eq!(EncodedStep::from(commit.decode()), commit);
        pin_call(name, Store, Call::Step(commit));
    }
    let noted = Wish { needs_note: true, ..Wish::default() };
    pin_call("prepare.note", Prepare, Call::Step(EncodedStep::prepare(7, b"other", noted)));
    let held = build_register(Content::Held { object: "object".into(), cycle: Cycle(8) });
    let premise = Premise { previous: 6, head: 8, wall_micros: 9, is_time_unsteady: true };
    let mut bytes = Vec::new();
    premise.write_step(&held, &mut bytes);
    let proposal = EncodedStep::copy_from(&bytes).unwrap();
    let register = held.encode();
    assert_eq!(proposal.decode(), Step::Propose { register: register.decode(), premise });
    let short = proposal.to_short();
    assert!(matches!(short.decode(), Step::Short(it) if it.inner() == proposal.decode()));
    assert_eq!(EncodedStep::copy_from(short.to_short().as_bytes()), None);
    pin_call("propose.short", Store, Call::Step(short));
    pin_call("propose", Store, Call::Step(proposal));
    for (name, role) in [("store.choice", StoreRole::Choice), ("store.release", StoreRole::Release)]
    {
        let commit =
            EncodedStep::store(&build_register(Content::Committed), Some(b"object"), None, role);
        let mut bytes = Vec::new();
        write_commit((register.decode(), b"object"), None, role, &mut bytes);
        assert_eq!(bytes, commit.as_bytes());
        pin_call(name, Store, Call::Step(commit));
    }
    pin_call(
        "passing",
        CallKind::Read,
        Call::Passing(Box::new(Call::Read { max_inline_bytes: 7 })),
    );
    pin_reply("promise.doubt", Reply::Promise(Promise { has_doubt: true, ..build_promise(false) }));
    for (name, operation) in list_operations() {
        pin_call(&format!("forward.{name}"), Forward, Call::Forward(operation.into()));
    }

    pin_reply("promise", Reply::Promise(build_promise(false)));
    pin_reply("promise.unsteady", Reply::Promise(build_promise(true)));
    for (name, hash) in [("promise.head", None), ("promise.hash", Some(8))] {
        let head = Promise { extent: Extent::Head { hash }, ..build_promise(true) };
        pin_reply(name, Reply::Promise(head));
    }
    let same = Promise { extent: Extent::Same, ..build_promise(false) };
    pin_reply("promise.same", Reply::Promise(same));
    pin_reply("outbid", Reply::Outbid(7));
    let acks = AckSummary { acknowledgments: 3, racks: 2, ..AckSummary::default() };
    for (name, verdict) in list_verdicts() {
        assert_eq!(Verdict::decode(&verdict).unwrap().encode(), verdict);
        pin_reply(&format!("verdict.{name}"), Reply::Verdict { verdict, acks });
    }
    pin_reply("in_doubt", Reply::InDoubt);
}

#[test]
fn messages_of_writes_have_fixed_bytes() {
    let removal = Mutation::remove_members(["member"]).encode();
    let repeated = |it| Preface { repetition: Some(it), ..Preface::default() };
    let copies = vec!["copy".into()];
    let informed = Preface { is_informed: true, copies, ..repeated(Repetition::Retry) };
    let second_step = Preface {
        note: Some(Box::new(Note::after_first_step(build_first_step(Some(&removal))).into())),
        copies: vec!["first".into(), "report".into()],
        ..Preface::default()
    };
    for (name, preface) in [
        ("failover", repeated(Repetition::Failover)),
        ("given_token", repeated(Repetition::GivenToken)),
        ("informed", informed),
        ("second_step", second_step),
    ] {
        let write = ClientWrite { context: "context".into(), ..ClientWrite::default() };
        let call = Call::Apply { write, preface, durability: Durability::Durable, hint_for: None };
        pin_call(&format!("apply.{name}"), CallKind::Apply, call);
    }

    let context = WriteResult::new(&build_applied(None), 1, 2).unwrap();
    let second_step = Note::after_second_step(build_first_step(Some(&removal)));
    for (name, note, result, hlc) in [
        ("first_step", Some(Note::after_first_step(build_first_step(None))), context, 9),
        ("second_step", Some(second_step), WriteResult::Number(1), 9),
        ("number", None, WriteResult::Number(-1), 9),
        ("reservation", None, WriteResult::Reservation { is_in_doubt: false }, 0),
        ("reservation.in_doubt", None, WriteResult::Reservation { is_in_doubt: true }, 0),
    ] {
        let (object, note, hlc) = ("object".into(), note.map(Into::into), Hlc(hlc));
        let write = AppliedWrite { object, delta: None, note, result, hlc, siblings: 2 };
        let reply = Reply::Applied { write, is_stored: false };
        pin_reply(&format!("applied.{name}"), reply);
    }
    pin_reply("report", Reply::Report("object".into()));
    pin_reply("needs_copies", Reply::NeedsCopies);
}

#[test]
fn messages_of_reads_have_fixed_bytes() {
    for (name, is_whole) in [("monotonic_read", false), ("monotonic_read.whole", true)] {
        pin_call(name, CallKind::MonotonicRead, Call::MonotonicRead { is_whole });
    }
    pin_call("read_part", CallKind::Read, Call::ReadPart { selection: "selection".into() });
    pin_reply("excerpt", Reply::Excerpt { head: 7, excerpt: "excerpt".into() });
    let look =
        Operation { n: 3, purpose: Purpose::Look, write: None, selection: "selection".into() };
    pin_call("forward.part", CallKind::Forward, Call::Forward(look.into()));
    let limit = ChunkLimit { keys: 7, lookahead: 8 };
    pin_call("list", CallKind::List, Call::List { prefix: "prefix".into(), after: None, limit });
    pin_reply("keys", Reply::Keys(build_chunk()));
}

#[test]
fn other_messages_have_fixed_bytes() {
    pin_call("compact", CallKind::Compact, Call::Compact { starts: true });
    pin_reply("counters", Reply::Counters(vec![("name".into(), 7)]));
    pin_call("describe_keyspace", CallKind::DescribeKeyspace, Call::DescribeKeyspace);
    let address = RespAddress { host: "host".into(), port: 9 };
    let advertisement = Advertisement {
        node: NodeId(7),
        generation: 8,
        address,
        is_ready: true,
        has_cluster_clients: false,
    };
    pin_call("advertise", CallKind::Advertise, Call::Advertise(Box::new(advertisement)));
    pin_call("load_scripts", CallKind::LoadScripts, Call::LoadScripts(Box::new(*b"\x01\0\0\0a")));
    let mut operation = list_operations().into_iter().find(|it| it.0 == "write").unwrap().1;
    let mut write = operation.write.clone().unwrap();
    pin_reply("waiting", Reply::Waiting);
    let second = Terms { spares_unseen: true, is_dated: true, ..Terms::default() };
    write.terms = Terms { lifetime: Some(9), min_acks: 3, min_racks: 2, ..second };
    operation.write = Some(write);
    pin_call("forward.terms", CallKind::Forward, Call::Forward(operation.into()));
    let delete = ConditionalWrite::new(Condition::Always, Action::Delete);
    let mut step = BatchStep::new(delete, Some(Expiry(9)));
    step.is_relative = true;
    let batch = Batch::new(7, vec![step]);
    let selective = Batch { selection: b"part", ..Batch::new(7, Vec::new()) };
    assert_eq!(Batch::decode(&pin_bytes("batch.selection", &selective.encode())), Some(selective));
    assert_eq!(Batch::decode(&pin_bytes("batch.relative", &batch.encode())), Some(batch));
    let value = RecordValue { is_typed: true, expiry: Some(Expiry(9)), bytes: b"v" };
    let record = RecordValue::encode_all(&[value]);
    assert_eq!(RecordValue::decode_all(&record), Some(vec![value]));
    let import = ConditionalWrite::new(Condition::Absent, Action::Import(&record));
    assert_eq!(
        ConditionalWrite::decode(&pin_bytes("action.import", &import.encode())),
        Some(import)
    );
    let change = Change { value: Some(b"value"), ..Change::default() };
    pin_bytes("token.bound", &toggle_binding(&[7; 16], &change));
}

#[test]
fn transaction_with_scripts_has_fixed_bytes() {
    let build = |form, source, arguments| {
        let access = ScriptAccess::Write;
        ScriptCall { access, form, is_resp3: false, key: Some(b"k"), source, arguments }.encode()
    };
    let command = build(ScriptForm::Command, b"", vec![b"SPOP", b"k"]);
    let reply = build(ScriptForm::Reply, b"+OK\r\n", Vec::new());
    let bytes = build(ScriptForm::Transaction, b"", vec![&command, &reply]);
    let pinned = pin_bytes("script.transaction", &bytes);
    assert!(!ScriptCall::decode(&pinned).unwrap().has_lua());
}

#[test]
fn script_has_fixed_bytes() {
    let call = ScriptCall {
        access: ScriptAccess::Write,
        form: ScriptForm::Lua,
        is_resp3: true,
        key: Some(b"k"),
        source: b"s",
        arguments: vec![b"", b"a"],
    };
    let bytes = call.encode();
    assert_eq!(ScriptCall::decode(&bytes), Some(call));
    let write = ConditionalWrite::new(Condition::Always, Action::Script(&bytes));
    assert_eq!(ConditionalWrite::decode(&pin_bytes("action.script", &write.encode())), Some(write));
}

#[test]
fn operator_commands_have_fixed_bytes() {
    let command = AdminRequest::Compact { keyspace: "carts", is_for_all_nodes: true, starts: true };
    let mut bytes = Vec::new();
    command.write(&mut bytes);
    let bytes = pin_bytes("request.command.compact", &bytes);
    assert_eq!(AdminRequest::decode(&bytes), Ok(command));
    assert!((0..bytes.len()).all(|len| AdminRequest::decode(&bytes[..len]).is_err()));
}

#[test]
fn records_and_settings_have_fixed_bytes() {
    let merge = RecordAction::Merge { object: b"object", durability: Durability::Buffered };
    for (name, action) in [("merge", merge), ("read", RecordAction::Read { max_inline_bytes: 7 })] {
        let record = Record {
            rpc_id: 1,
            topology: 2,
            timeout_us: 3,
            cycle: Cycle(4),
            keyspace: KeyspaceId(5),
            partition: PartitionId(6),
            key: b"key",
            action,
            head: Some(8),
            sum: None,
        };
        let mut bytes = Vec::new();
        record.write(&mut bytes);
        assert_eq!(Record::parse(&pin_bytes(&format!("peer.record.{name}"), &bytes)), Some(record));
        if action == merge {
            bytes.clear();
            let summed = Record { sum: Some(9), ..record };
            summed.write(&mut bytes);
            let pinned = pin_bytes("peer.record.summed_merge", &bytes);
            assert_eq!(Record::parse(&pinned), Some(summed));
        }
    }
    let mut digest = SettingsDigest::new(1, 2);
    (digest.replacements, digest.runs) = (3, Runs { previous: 4, current: 5 });
    let mut bytes = vec![0; 61];
    digest.write(&mut bytes);
    pin_bytes("peer.handshake.settings", &bytes[61..]);
    assert_eq!(SettingsDigest::decode(&bytes), Some(digest));
}

#[test]
fn unknown_call_or_reply_of_a_later_release_retains_its_rpc_id() {
    let request = wrap_request(Call::Unknown);
    let response = PeerMessage::Response { rpc_id: 1, response: Reply::Unknown };
    for (kind, message) in [(126, request), (254, response)] {
        let bytes = [&[kind], &encode(&message)[1..], b"fields"].concat();
        assert_eq!(PeerMessage::decode(&bytes), Ok(message));
    }
}

#[test]
fn incomplete_listing_without_a_key_is_rejected() {
    let requested = PartitionKeys { entries: Vec::new(), is_complete: false };
    let response = Reply::Keys(Chunk { requested, ahead: Vec::new() });
    let bytes = encode(&PeerMessage::Response { rpc_id: 1, response });
    assert_eq!(PeerMessage::decode(&bytes), Err(MessageError::Malformed("listing")));
}
