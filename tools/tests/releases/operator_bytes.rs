//! Fixed bytes of the operations of operators; `docs/protocol-vectors.json` has the others.

use coronet_net::codec::{
    AdminRequest, CheckpointAction, CheckpointFile, CheckpointRequest, ClusterRequest, PutBody,
    Request, TraceAction, TraceBatch, TraceRecord, TraceRequest, TracedOp,
};
use coronet_net::report::ReportKind;
use coronet_net::{Limits, ParseOutcome, RequestFrame, RequestHeader};
use coronet_ring::{CoreId, NodeId};

use crate::pin_written;
use crate::stored_bytes::encode_object;

fn pin_request(name: &str, request: Request<'_>) {
    let bytes = pin_written(&format!("request.{name}"), |into| {
        request.encode(&RequestHeader::new(request.op(), 7), None, into);
    });
    let Ok(ParseOutcome::Frame { frame, .. }) = RequestFrame::parse(&bytes, 1000) else {
        panic!("request {name} is refused")
    };
    assert_eq!(Request::decode(&frame, &Limits::default()), Ok(request));
}

#[test]
fn admin_has_fixed_bytes() {
    for (name, request) in [
        ("scrub_rate", AdminRequest::ScrubRate(9)),
        ("scrub_now", AdminRequest::ScrubNow),
        ("accept_loss", AdminRequest::AcceptLoss),
        ("checkpoint", AdminRequest::Checkpoint { name: "monday" }),
        ("list_checkpoints", AdminRequest::ListCheckpoints),
        ("remove_checkpoint", AdminRequest::RemoveCheckpoint { name: "monday" }),
        ("repair", AdminRequest::Repair { keyspace: "carts", is_full: true }),
        ("set", AdminRequest::Set { name: "name", value: "value" }),
    ] {
        pin_request(&format!("admin.{name}"), Request::Admin(request));
    }
}

#[test]
fn cluster_has_fixed_bytes() {
    for (name, request) in [
        ("view", ClusterRequest::View),
        ("change", ClusterRequest::Change(b"command")),
        ("region_state", ClusterRequest::RegionState { known_version: 3 }),
        ("relay", ClusterRequest::Relay { node: NodeId(4), message: b"message" }),
        ("relay_report", ClusterRequest::RelayReport(b"report")),
        ("create", ClusterRequest::Create),
    ] {
        pin_request(&format!("cluster.{name}"), Request::Cluster(request));
    }
}

#[test]
fn report_has_fixed_bytes() {
    for (name, kind) in [
        ("liveness", ReportKind::Liveness),
        ("readiness", ReportKind::Readiness),
        ("status", ReportKind::Status),
        ("metrics", ReportKind::Metrics),
        ("settings", ReportKind::Settings),
    ] {
        pin_request(&format!("report.{name}"), Request::Report(kind));
    }
}

#[test]
fn trace_has_fixed_bytes() {
    for (name, action) in
        [("start2", TraceAction::Start), ("read", TraceAction::Read), ("stop", TraceAction::Stop)]
    {
        pin_request(&format!("trace.{name}"), Request::Trace(TraceRequest { action, session: 9 }));
    }
    let records = TracedOp::ALL.map(|op| TraceRecord {
        micros: 5,
        key_id: 6,
        key_bytes: 7,
        size: 8,
        op,
        lifetime_millis: 9,
        field_id: 10,
        is_stored: op == TracedOp::Put,
    });
    let batch = TraceBatch { dropped: 9, records: records.into() };
    assert_eq!(
        TraceBatch::decode(&pin_written("reply.trace2", |into| batch.write(into))),
        Ok(batch)
    );
}

#[test]
fn checkpoint_and_restore_have_fixed_bytes() {
    for (name, action) in [
        ("list", CheckpointAction::List { skip: 4 }),
        ("read", CheckpointAction::Read { file: "000001.sst", offset: 4096 }),
    ] {
        let request = CheckpointRequest { name: "monday", core: CoreId(3), action };
        pin_request(&format!("checkpoint.{name}"), Request::Checkpoint(request));
    }
    let file = CheckpointFile { name: "000001.sst".into(), bytes: 8192, checksum: 5 };
    let page = pin_written("reply.checkpoint", |into| file.write(into));
    assert_eq!(CheckpointFile::decode_page(&page), Ok(vec![file]));
    let body = PutBody { key: b"key", context: b"context", value: &encode_object() };
    pin_request("restore", Request::Restore(body));
}
