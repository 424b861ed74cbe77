//! MULTI_GET and listings over several data cores.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coronet_net::client::{Client, ClientError, ListOptions, Position};
use coronet_net::codec::{ListEntry, ListPageWriter, MultiGetWriter, Request};
use coronet_net::{ErrorCode, Op, ReplyFlags, ReplyHeader, Status};
use coronet_ring::{Hlc, PartitionId, PartitionMap};

use crate::fake::{FakeConn, FakeNode, NodeConfig, build_sibling, encode_frame};

#[tokio::test]
async fn multi_get_is_split_by_core_and_reassembled_in_order() {
    let config = NodeConfig { cores: 3, ..NodeConfig::default() };
    let map = PartitionMap::new(config.partitions, config.cores).unwrap();
    let node = FakeNode::start(config, move |mut conn| async move {
        while let Some(request) = conn.next().await {
            let Request::MultiGet(keys) = request.decode() else { panic!() };
            let keys: Vec<Vec<u8>> = keys.iter().map(<[u8]>::to_vec).collect();
            // One frame per key, last key first.
            for (index, key) in keys.iter().enumerate().rev() {
                assert_eq!(map.core_of_key(key), conn.core);
                let more = if index > 0 { ReplyFlags::MORE } else { ReplyFlags::NONE };
                conn.reply_with(&request, Status::Ok, more, |body| {
                    let mut results = MultiGetWriter::new(body);
                    let index = index as u16;
                    match key[0] % 3 {
                        0 => results.push_not_found(index, |_| {}),
                        1 => results.push_error(index, ErrorCode::Corruption),
                        _ => {
                            let mut found = results.push_found(index);
                            found.push(build_sibling(Hlc(1), key));
                            found.finish(|_| {});
                        }
                    }
                    results.finish();
                })
                .await;
            }
        }
    })
    .await;
    let client = Client::connect(&node.address).await.unwrap();
    let mut keys: Vec<Vec<u8>> = (0..100_u8).map(|n| vec![n, 1]).collect();
    keys.push(Vec::new());
    let results = client.multi_get(&keys).await;
    assert_eq!(results.len(), keys.len());
    for (key, result) in keys.iter().zip(&results) {
        match (key.first().map(|first| first % 3), result) {
            (None, Err(ClientError::InvalidSize { .. })) => {}
            (Some(0), Ok(found)) => assert!(!found.exists()),
            (Some(1), Err(error)) => assert_eq!(error.code(), Some(ErrorCode::Corruption)),
            (Some(2), Ok(found)) => assert_eq!(found.value().unwrap(), Some(&key[..])),
            other => panic!("{other:?}"),
        }
    }
}

/// Serves LIST on a node with one key per partition. Disconnects once, after the fourth page.
async fn serve_listing(mut conn: FakeConn, map: PartitionMap, pages_sent: Arc<AtomicUsize>) {
    while let Some(request) = conn.next().await {
        let Request::List(list) = request.decode() else { panic!() };
        let mut partition = match list.cursor {
            [] => 0,
            cursor => u16::from_le_bytes(cursor.try_into().unwrap()),
        };
        assert_eq!(map.core_of(PartitionId(partition)), conn.core);
        let end = map.range_of(conn.core).end;
        for page in 0..list.credit {
            let to = (partition + list.page_limit as u16).min(end);
            let is_last = page + 1 == list.credit || to == end;
            let mut header =
                ReplyHeader::new(Op::List.to_u8(), request.header.request_id, Status::Ok);
            header.partition = PartitionId(to);
            header.flags = if is_last { ReplyFlags::NONE } else { ReplyFlags::MORE };
            let bytes = encode_frame(&header, |body| {
                let mut page = ListPageWriter::new(body);
                for partition in partition..to {
                    let mut key = list.prefix.to_vec();
                    key.extend_from_slice(&partition.to_le_bytes());
                    page.push(ListEntry { key: &key, siblings: 1, bytes: 5, hlc: Hlc(1) });
                }
                let is_finished = u32::from(to) == map.partitions();
                page.finish(|cursor| {
                    if !is_finished {
                        cursor.extend_from_slice(&to.to_le_bytes());
                    }
                });
            });
            conn.send(&bytes).await;
            partition = to;
            if pages_sent.fetch_add(1, Ordering::SeqCst) == 3 {
                return;
            }
            if is_last {
                break;
            }
        }
    }
}

async fn start_listing_node() -> FakeNode {
    let config = NodeConfig { cores: 3, ..NodeConfig::default() };
    let map = PartitionMap::new(config.partitions, config.cores).unwrap();
    let pages_sent = Arc::new(AtomicUsize::new(0));
    FakeNode::start(config, move |conn| serve_listing(conn, map, Arc::clone(&pages_sent))).await
}

#[tokio::test]
async fn listing_spans_cores_and_survives_a_disconnect() {
    let node = start_listing_node().await;
    let client = Client::connect(&node.address).await.unwrap();
    let mut listing = client.list_with(b"p/", ListOptions::new().page_size(3).pages_per_request(2));
    let mut keys = Vec::new();
    while let Some(listed) = listing.next().await.unwrap() {
        assert_eq!(listed.bytes, 5);
        assert_eq!(listed.siblings, 1);
        keys.push(listed.key);
    }
    assert_eq!(listing.position(), None);
    let expected: Vec<Vec<u8>> =
        (0..64_u16).map(|n| [b"p/", &n.to_le_bytes()[..]].concat()).collect();
    assert_eq!(keys, expected);
}

#[tokio::test]
async fn listing_resumes_from_a_position() {
    let node = start_listing_node().await;
    let client = Client::connect(&node.address).await.unwrap();
    let options = ListOptions::new().page_size(5).pages_per_request(2);
    let mut first = client.list_with(b"", options.clone());
    for _ in 0..33 {
        first.next().await.unwrap().unwrap();
    }
    let bytes = first.position().unwrap().to_bytes();
    let options = options.resume_from(Position::from_bytes(&bytes).unwrap());
    let mut second = client.list_with(b"", options);
    let next = second.next().await.unwrap().unwrap();
    let next = u16::from_le_bytes(next.key.try_into().unwrap());
    assert!((28..=33).contains(&next), "expected the page of key 33 again, resumed at {next}");
}
