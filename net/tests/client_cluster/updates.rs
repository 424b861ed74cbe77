//! `update` reads, merges and writes a key until no concurrent write intervenes.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use coronet_net::client::Sibling;
use coronet_net::codec::{GetReplyWriter, PutReply, Request};
use coronet_net::{ErrorCode, Op};
use coronet_ring::Hlc;

use super::cluster::{Action, Cluster};
use crate::fake::{ReceivedRequest, build_sibling};

/// The siblings of one key, numbered in order of arrival. A context is the highest number seen.
#[derive(Default)]
struct Register {
    siblings: BTreeMap<u8, Vec<u8>>,
    written: u8,
}

impl Register {
    /// Executes a request and returns the body of its reply.
    fn serve_request(&mut self, request: &ReceivedRequest) -> Vec<u8> {
        let mut body = Vec::new();
        if let Request::Put(put) = request.decode() {
            let seen = put.context.first().copied().unwrap_or(0);
            self.siblings.retain(|number, _| *number > seen);
            self.written += 1;
            self.siblings.insert(self.written, put.value.to_vec());
            PutReply::write(&mut body, Hlc(1), |_| {});
            return body;
        }
        let mut writer = GetReplyWriter::new(&mut body);
        for (number, value) in &self.siblings {
            let hlc = Hlc(u64::from(*number));
            writer.push(build_sibling(hlc, value));
        }
        writer.finish(|context| context.push(self.written));
        body
    }
}

/// Merges siblings to the sorted set of their bytes, plus `byte`.
fn merge_with_byte(byte: u8) -> impl FnMut(&[Sibling]) -> Option<Vec<u8>> {
    move |siblings| {
        let mut all: Vec<u8> = siblings.iter().flat_map(|s| s.value.iter().copied()).collect();
        all.push(byte);
        all.sort_unstable();
        all.dedup();
        Some(all)
    }
}

#[tokio::test]
async fn concurrent_updates_merge_all_siblings() {
    let register = Mutex::new(Register::default());
    let serve =
        move |_, request: &_| Action::Reply(register.lock().unwrap().serve_request(request));
    let cluster = Cluster::start(2, serve).await;
    let client = cluster.connect(0).await;
    let found = client.update(b"k", merge_with_byte(1)).await.unwrap();
    assert_eq!(found.value().unwrap(), Some(&[1][..]));
    // Blind writes add siblings.
    client.put(b"k", &[2]).await.unwrap();
    client.put(b"k", &[3]).await.unwrap();
    assert_eq!(client.get(b"k").await.unwrap().siblings.len(), 3);
    let found = client.update(b"k", merge_with_byte(4)).await.unwrap();
    assert_eq!(found.siblings.len(), 1);
    assert_eq!(found.value().unwrap(), Some(&[1, 2, 3, 4][..]));
    // Without a merged value the key stays unchanged.
    let unchanged = client.update(b"k", |_| None).await.unwrap();
    assert_eq!(unchanged.value().unwrap(), Some(&[1, 2, 3, 4][..]));
    // Concurrent updates lose no element.
    let mut tasks = tokio::task::JoinSet::new();
    for byte in 10..18 {
        let client = client.clone();
        tasks.spawn(async move { client.update(b"k", merge_with_byte(byte)).await.unwrap() });
    }
    tasks.join_all().await;
    let found = client.update(b"k", merge_with_byte(20)).await.unwrap();
    let expected = [1, 2, 3, 4, 10, 11, 12, 13, 14, 15, 16, 17, 20];
    assert_eq!(found.value().unwrap(), Some(&expected[..]));
}

#[tokio::test]
async fn update_rereads_the_key_when_its_context_is_refused() {
    let has_refused = AtomicBool::new(false);
    let refuse_once = move |_, request: &ReceivedRequest| {
        if request.header.op != Op::Put || has_refused.load(Ordering::Relaxed) {
            return Action::Serve;
        }
        has_refused.store(true, Ordering::Relaxed);
        Action::Refuse(ErrorCode::BadContext)
    };
    let cluster = Cluster::start(2, refuse_once).await;
    cluster.connect(0).await.update(b"k", |_| Some(b"w".to_vec())).await.unwrap();
    let ops: Vec<Op> = cluster.log.lock().unwrap().iter().map(|(_, a)| a.header.op).collect();
    assert_eq!(ops, [Op::Get, Op::Put, Op::Get, Op::Put, Op::Get]);
}
