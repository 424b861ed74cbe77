//! The client and a standalone node: pipelining, retries, limits.
#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

mod conditional;
mod queues;
mod retries;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coronet_net::client::{Client, ClientError, RequestOptions, blocking};
use coronet_net::codec::{MultiGetWriter, Request, RouteReply, StatsReply};
use coronet_net::{Durability, ErrorCode, Limits, Op, Quorum, QuorumMode, Status};
use coronet_ring::{CoreId, Epoch, Hlc, NodeId, PartitionMap};

use crate::fake::{FakeConn, FakeNode, NodeConfig, ReceivedRequest};

/// Returns the key as the value of every read, and accepts every write.
async fn serve_requests(mut conn: FakeConn) {
    while let Some(request) = conn.next().await {
        match request.header.op {
            Op::Get => conn.reply_value(&request, request.key()).await,
            Op::Put | Op::Delete => conn.reply_written(&request).await,
            Op::Ping => conn.reply(&request, Status::Ok, |body| body.extend(&request.body)).await,
            other => panic!("{other}"),
        }
    }
}

#[tokio::test]
async fn out_of_order_replies_reach_their_requests() {
    let (node, client) = FakeNode::start_with_client(|mut conn| async move {
        let mut waiting = Vec::new();
        while let Some(request) = conn.next().await {
            waiting.push(request);
            if waiting.len() == 50 {
                while let Some(request) = waiting.pop() {
                    conn.reply_value(&request, request.key()).await;
                }
            }
        }
    })
    .await;
    let mut tasks = tokio::task::JoinSet::new();
    for n in 0..50 {
        let client = client.clone();
        tasks.spawn(async move {
            let key = format!("key {n}");
            let found = client.get(key.as_bytes()).await.unwrap();
            assert_eq!(found.value().unwrap(), Some(key.as_bytes()));
            assert_eq!(found.context, b"context");
        });
    }
    tasks.join_all().await;
    assert_eq!(node.accepted(), 1, "the first connection also serves requests");
}

#[tokio::test]
async fn concurrent_requests_share_one_write() {
    let reads = Arc::new(AtomicUsize::new(usize::MAX));
    let seen = Arc::clone(&reads);
    let (_node, client) = FakeNode::start_with_client(move |mut conn| {
        let seen = Arc::clone(&seen);
        async move {
            let mut all = Vec::new();
            while all.len() < 20 {
                let Some(request) = conn.next().await else { return };
                if request.header.op == Op::Ping {
                    conn.reply(&request, Status::Ok, |_| {}).await;
                    conn.reads = 0;
                } else {
                    all.push(request);
                }
            }
            seen.store(conn.reads, Ordering::SeqCst);
            for request in &all {
                conn.reply_value(request, b"v").await;
            }
            conn.next().await;
        }
    })
    .await;
    client.ping(CoreId(0), b"").await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let client = client.clone();
        tasks.spawn(async move { client.get(b"k").await.unwrap() });
    }
    tasks.join_all().await;
    assert_eq!(reads.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn request_goes_to_the_core_that_owns_the_key() {
    let config = NodeConfig { cores: 4, ..NodeConfig::default() };
    let map = PartitionMap::new(config.partitions, config.cores).unwrap();
    let node = FakeNode::start(config, move |mut conn| async move {
        while let Some(request) = conn.next().await {
            let key = request.key().to_vec();
            assert_eq!(map.core_of_key(&key), conn.core);
            assert_eq!(map.partition_of(&key), request.header.partition);
            assert_eq!(request.header.epoch, Epoch(1));
            conn.reply_value(&request, &key).await;
        }
    })
    .await;
    let client = Client::connect(&node.address).await.unwrap();
    assert_eq!(client.layout().cores(), 4);
    assert_eq!(client.layout().partitions(), 64);
    assert_eq!(client.layout().node_id(), NodeId(42));
    for n in 0..100_u32 {
        let key = n.to_le_bytes();
        assert_eq!(client.get(&key).await.unwrap().value().unwrap(), Some(&key[..]));
    }
    assert_eq!(node.accepted(), 4);
}

#[tokio::test]
async fn request_without_a_reply_fails_at_the_timeout_it_sent() {
    let (node, client) = FakeNode::start_with_client(|mut conn| async move {
        while let Some(request) = conn.next().await {
            let deadline_us = request.header.deadline_us;
            assert!((1..=40_000).contains(&deadline_us), "{deadline_us}");
        }
    })
    .await;
    let options = RequestOptions::new().timeout(Duration::from_millis(40));
    let read = client.get_with(b"k", &options).await.unwrap_err();
    assert!(matches!(read, ClientError::Timeout { possibly_applied: false }), "{read}");
    let write = client.put_with(b"k", b"v", &options).await.unwrap_err();
    assert!(matches!(write, ClientError::Timeout { possibly_applied: true }), "{write}");
    assert_eq!(node.accepted(), 1, "one slow reply does not close the connection");
}

#[tokio::test]
async fn stalled_connection_is_replaced() {
    let node = FakeNode::start(NodeConfig::default(), |mut conn| async move {
        while let Some(request) = conn.next().await {
            if conn.number > 0 {
                conn.reply_value(&request, b"v").await;
            }
        }
    })
    .await;
    let timeout = Duration::from_millis(10);
    let client = Client::builder().stall_timeout(timeout).connect(&node.address).await.unwrap();
    let options = RequestOptions::new().timeout(Duration::from_millis(30));
    client.get_with(b"k", &options).await.unwrap_err();
    assert_eq!(client.get(b"k").await.unwrap().value().unwrap(), Some(&b"v"[..]));
}

#[tokio::test]
async fn requests_in_flight_stay_within_the_grant() {
    let config = NodeConfig { in_flight: 3, ..NodeConfig::default() };
    let node = FakeNode::start(config, |mut conn| async move {
        let mut held = Vec::new();
        while let Some(request) = conn.next().await {
            held.push(request);
            assert!(held.len() <= 3, "the node granted 3");
            if held.len() == 3 {
                for request in held.drain(..) {
                    conn.reply_value(&request, b"v").await;
                }
            }
        }
    })
    .await;
    let client = Client::connect(&node.address).await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..30 {
        let client = client.clone();
        tasks.spawn(async move { client.get(b"k").await.unwrap() });
    }
    tasks.join_all().await;
}

#[tokio::test]
async fn layout_is_updated_after_a_restart_with_more_cores() {
    let (node, client) = FakeNode::start_with_client(|mut conn| async move {
        while let Some(request) = conn.next().await {
            let key = request.key().to_vec();
            conn.reply_value(&request, &key).await;
            if key == b"stop" {
                return;
            }
        }
    })
    .await;
    client.get(b"a").await.unwrap();
    node.set_config(NodeConfig { cores: 2, ..NodeConfig::default() });
    client.get(b"stop").await.unwrap();
    for n in 0..20_u8 {
        client.get(&[n]).await.unwrap();
    }
    assert_eq!(client.layout().cores(), 2);
}

#[tokio::test]
async fn invalid_size_fails_before_sending() {
    let config = NodeConfig { limits: Limits::new(8, 16), ..NodeConfig::default() };
    let node = FakeNode::start(config, serve_requests).await;
    let client = Client::connect(&node.address).await.unwrap();
    let too_long = client.put(b"123456789", b"").await.unwrap_err();
    assert_eq!(too_long.to_string(), "key has 9 bytes, which is out of range: use 1 to 8");
    assert!(matches!(client.get(b"").await, Err(ClientError::InvalidSize { what: "key", .. })));
    let value = client.put(b"k", &[0; 17]).await.unwrap_err();
    assert!(matches!(value, ClientError::InvalidSize { what: "value", len: 17, max: 16, .. }));
    assert!(!value.possibly_applied());
    client.put(b"12345678", &[0; 16]).await.unwrap();
    assert_eq!(node.accepted(), 1);
}

#[tokio::test]
async fn request_options_reach_the_node() {
    let (_node, client) = FakeNode::start_with_client(|mut conn| async move {
        while let Some(request) = conn.next().await {
            let header = request.header;
            assert_eq!(header.r, Quorum(2));
            assert_eq!(header.w, Quorum::ALL);
            assert_eq!(header.consistency.durability, Some(Durability::Buffered));
            assert_eq!(header.consistency.mode, Some(QuorumMode::Strict));
            assert!(header.consistency.lww);
            assert_eq!(header.consistency.racks, 2);
            assert!(header.consistency.monotonic);
            assert_eq!(request.token, Some([9; 16]));
            let Request::Put(put) = request.decode() else { panic!() };
            assert_eq!(put.key, &b"k"[..]);
            assert_eq!(put.value, &b"v"[..]);
            assert_eq!(put.context, &b"c"[..]);
            conn.reply_written(&request).await;
        }
    })
    .await;
    let options = RequestOptions::new()
        .r(Quorum(2))
        .w(Quorum::ALL)
        .durability(Durability::Buffered)
        .quorum_mode(QuorumMode::Strict)
        .last_write_wins(true)
        .min_racks(2)
        .monotonic(true)
        .token([9; 16])
        .context(*b"c");
    client.put_with(b"k", b"v", &options).await.unwrap();
}

#[tokio::test]
async fn stats_and_route_return_the_replies_of_the_node() {
    let config = NodeConfig { cores: 2, ..NodeConfig::default() };
    let node = FakeNode::start(config, |mut conn| async move {
        while let Some(request) = conn.next().await {
            let core = conn.core;
            let body = |body: &mut Vec<u8>| match request.header.op {
                Op::Stats => StatsReply::write(body, [("core", u64::from(core.0)), ("two", 2)]),
                Op::Route => {
                    let partition = request.header.partition;
                    RouteReply { partition, core, epoch: Epoch(3), node_id: NodeId(42) }
                        .write(body);
                }
                other => panic!("{other}"),
            };
            conn.reply(&request, Status::Ok, body).await;
        }
    })
    .await;
    let client = Client::connect(&node.address).await.unwrap();
    let stats = client.stats().await.unwrap();
    assert_eq!(stats.get("core"), Some(0));
    assert_eq!(stats.get("two"), Some(2));
    assert_eq!(stats.get("three"), None);
    let other = client.stats_from(CoreId(1)).await.unwrap();
    assert_eq!(other.get("core"), Some(1));
    let route = client.route(b"key").await.unwrap();
    assert_eq!((route.partition, route.core), client.layout().locate(b"key"));
}

#[tokio::test]
async fn malformed_reply_closes_the_connection_and_is_retried() {
    let (_node, client) = FakeNode::start_with_client(|mut conn| async move {
        while let Some(request) = conn.next().await {
            if conn.number == 0 {
                conn.send(&[0xff; 100]).await;
                conn.next().await;
            } else {
                conn.reply_value(&request, b"v").await;
            }
        }
    })
    .await;
    assert_eq!(client.get(b"k").await.unwrap().value().unwrap(), Some(&b"v"[..]));
}

#[tokio::test]
async fn reply_with_unknown_request_id_is_ignored() {
    let (_node, client) = FakeNode::start_with_client(|mut conn| async move {
        while let Some(request) = conn.next().await {
            let mut unknown = request.clone();
            unknown.header.request_id = 999_999;
            conn.reply_value(&unknown, b"not yours").await;
            conn.reply_value(&request, b"v").await;
        }
    })
    .await;
    assert_eq!(client.get(b"k").await.unwrap().value().unwrap(), Some(&b"v"[..]));
}

#[tokio::test]
async fn connect_to_closed_port_or_malformed_address_fails() {
    let listener = tokio::net::TcpListener::bind(crate::fake::allocate_address()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let error = Client::connect(&address).await.unwrap_err();
    assert!(matches!(error, ClientError::Connect { .. }));
    assert!(error.to_string().contains(&address), "{error}");
    assert!(matches!(Client::connect("a:b").await, Err(ClientError::InvalidAddress(_))));
}

#[tokio::test]
async fn large_values_round_trip() {
    let (_node, client) = FakeNode::start_with_client(|mut conn| async move {
        let mut stored: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        while let Some(request) = conn.next().await {
            match request.decode() {
                Request::Put(put) => {
                    stored.insert(put.key.to_vec(), put.value.to_vec());
                    conn.reply_written(&request).await;
                }
                Request::Get { key } => conn.reply_value(&request, &stored[key]).await,
                other => panic!("{other:?}"),
            }
        }
    })
    .await;
    let value: Vec<u8> = (0..4_000_000_u32).map(|n| (n % 251) as u8).collect();
    for n in 0..4_u8 {
        client.put(&[n], &value).await.unwrap();
        assert!(client.get(&[n]).await.unwrap().value().unwrap() == Some(&value[..]));
    }
}

#[test]
fn blocking_client_works_from_several_threads() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node = runtime.block_on(FakeNode::start(NodeConfig::default(), serve_requests));
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let runtime_thread = std::thread::spawn(move || runtime.block_on(stopped));
    let client = blocking::Client::connect(&node.address).unwrap();
    let threads: Vec<_> = (0..4_u8)
        .map(|thread| {
            let client = client.clone();
            std::thread::spawn(move || {
                for n in 0..50 {
                    client.put(&[thread, n], b"v").unwrap();
                    let found = client.get(&[thread, n]).unwrap();
                    assert_eq!(found.value().unwrap(), Some(&[thread, n][..]));
                }
            })
        })
        .collect();
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    client.ping(CoreId(0), b"x").unwrap();
    drop(client);
    stop.send(()).unwrap();
    runtime_thread.join().unwrap().unwrap();
}

#[tokio::test]
async fn unknown_keyspace_is_named_for_each_of_many_keys() {
    let node = FakeNode::start(NodeConfig::default(), |mut conn| async move {
        while let Some(request) = conn.next().await {
            let refuse = |body: &mut Vec<u8>| {
                let mut results = MultiGetWriter::new(body);
                results.push_error(0, ErrorCode::UnknownKeyspace);
                results.finish();
            };
            conn.reply(&request, Status::Ok, refuse).await;
        }
    })
    .await;
    let carts = Client::connect(&node.address).await.unwrap().keyspace("carts");
    let error = carts.multi_get(&[b"k"]).await.remove(0).unwrap_err();
    assert!(error.to_string().contains("carts"), "{error}");
}
