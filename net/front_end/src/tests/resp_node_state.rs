//! Redis commands that depend on the scripts of the node, or on its view of the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use coronet_ring::NodeId;
use coronet_ring::rpc::RespAddress;
use coronet_wire::codec::ErrorReply;
use coronet_wire::{ErrorCode, FrameWriter, Limits, ParseOutcome, ReplyHeader, RequestFrame};

use super::encode_frames;
use crate::script::NodeScripts;
use crate::view::{Endpoint, Figures, NodeView};
use crate::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext};

/// A node that fails each request.
struct Node {
    front_end: FrontEnd,
    view: NodeView,
    error: ErrorCode,
    has_scripts: bool,
    has_right: bool,
}

impl Node {
    fn new(error: ErrorCode) -> Self {
        let config = FrontEndConfig { limits: Limits::new(64, 4096), partitions: 16 };
        let address = RespAddress { host: String::new(), port: 1 };
        let nodes = [1, 2].map(|id| Endpoint { node: NodeId(id), address: address.clone() });
        let view = NodeView {
            me: nodes[0].clone(),
            is_standalone: false,
            serving: Some(nodes.into()),
            shares_version: 1,
            are_shares_settled: true,
            parting: Vec::new(),
            targets: BTreeSet::new(),
            port: 1,
            uptime_seconds: 0,
            max_clients: 1,
            figures: Figures::default(),
        };
        let front_end = FrontEnd::new(FrontEndProtocol::Resp, config, [1, 2]);
        Node { front_end, view, error, has_scripts: true, has_right: true }
    }

    /// All `packets` arrive before the first reply. Commas end the commands; backticks quote.
    fn exchange_packets(&mut self, packets: &[&str]) -> String {
        let mut input = Vec::new();
        for packet in packets {
            input.extend(packet.replace(',', "\r\n").replace('`', "\"").bytes());
            self.read_input(&mut input);
        }
        while self.front_end.has_requests() {
            self.fail_requests();
            self.read_input(&mut input);
        }
        let mut output = Vec::new();
        self.front_end.drain_output(&mut output);
        String::from_utf8(output).unwrap()
    }

    fn read_input(&mut self, input: &mut Vec<u8>) {
        let scripts = NodeScripts {
            find_cache: &|| self.has_scripts.then(Arc::default),
            authorize: &|_, _| if self.has_right { Ok(true) } else { Err("NOPERM no".to_owned()) },
            on_load: &|| {},
        };
        let context = ReadContext { now: 1, writes_are_ordered: false };
        let find_view = &|_| Some(Arc::new(self.view.clone()));
        let used = self.front_end.read_node_requests(input, context, &|_| None, find_view, scripts);
        input.drain(..used);
    }

    fn fail_requests(&mut self) {
        let (frames, mut replies) =
            (encode_frames(self.front_end.take_requests().iter()), Vec::new());
        let mut rest = frames.as_slice();
        while let Ok(ParseOutcome::Frame { frame, consumed }) = RequestFrame::parse(rest, u32::MAX)
        {
            let (op, id) = (frame.header.op.to_u8(), frame.header.request_id);
            let mut reply =
                FrameWriter::reply(&mut replies, &ReplyHeader::new(op, id, self.error.into()));
            ErrorReply { retry_after_ms: 0, text: "failed" }.write(reply.body());
            reply.finish();
            rest = &rest[consumed..];
        }
        self.front_end.read_replies(&mut replies, 1);
    }
}

#[test]
fn failure_of_a_lone_increment_looks_like_no_error_of_its_script() {
    let with = Node::new;
    for (mut node, word) in [
        (with(ErrorCode::InDoubt), "INDOUBT"),
        (with(ErrorCode::NotEnoughReplicas), "NOREPLICAS"),
        (with(ErrorCode::Busy), "BUSY"),
        (with(ErrorCode::DiskFull), "FAILED"),
        (Node { has_scripts: false, ..with(ErrorCode::Busy) }, "UNSUPPORTED"),
        (Node { has_right: false, ..with(ErrorCode::Busy) }, "NOPERM"),
    ] {
        node.exchange_packets(&["GET a,GET a,"]);
        for packets in [&["EVAL `a('exists')b('INCRBY')` 1 k,"][..], &["EVAL `c('In", "cr')` 1 k,"]]
        {
            let reply = node.exchange_packets(packets);
            assert!(reply.starts_with(&format!("-LOADING {word} ")), "{reply}");
        }
    }
}

/// After `LOADING`, clients would send the applied commands again.
#[test]
fn failure_of_another_script_or_among_other_commands_retains_its_first_word() {
    for packets in [
        &["EVAL `c('INCR')` 1 a,EVAL `c('INCR')` 1 b,"][..],
        &["EVAL `c('INCR')` 1 a,", "EVAL `c('INCR')` 1 b,"],
        &["EVAL `c('INCR')` 1 a,", "EVAL `c('INCR')` 1 a,"],
        &["EVAL `c('INCR')` 1 a,", "EVAL `c('INCR')`"],
        &["PING,EVAL `c('INCR')` 1 a,"],
        &["PING,EV", "AL `c('INCR')` 1 a,"],
        &["EVAL `c('INCR')c('EXPIRE')` 1 a,"],
        &["EVAL `c(ARGV[1])` 1 a,"],
        &["MULTI,", "EVAL `c('INCR')` 1 a,", "EXEC,"],
    ] {
        let replies = Node::new(ErrorCode::InDoubt).exchange_packets(packets);
        assert!(replies.contains("-INDOUBT") && !replies.contains("LOADING"), "{packets:?}");
    }
}

#[test]
fn dbsize_of_a_cluster_client_fails_once_after_each_change_of_the_shares() {
    let is_warned = |node: &mut Node| node.exchange_packets(&["DBSIZE,"]).contains("CLUSTERDOWN");
    for is_settled in [true, false] {
        let mut node = Node::new(ErrorCode::Busy);
        node.view.are_shares_settled = is_settled;
        node.front_end.serve_cluster_client(&node.view);
        assert_eq!([is_warned(&mut node), is_warned(&mut node)], [!is_settled, false]);
        node.view.shares_version += 1;
        assert_eq!([is_warned(&mut node), is_warned(&mut node)], [true, false]);
    }
}
