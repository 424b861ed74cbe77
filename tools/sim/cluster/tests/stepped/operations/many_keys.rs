//! Listings and reads of several keys.

use super::*;

/// Lists all keys with a prefix, starting at core 0 and following cursors from core to core.
fn list_all(node: &TestNode, prefix: &[u8], page_limit: u32, credit: u16) -> Vec<Vec<u8>> {
    let clients: Vec<Conn<'_>> =
        (0..node.cores.len()).map(|core| node.connect_client(core as u16)).collect();
    let mut keys = Vec::new();
    let mut cursor = Vec::new();
    let mut core = 0;
    loop {
        let conn = &clients[core];
        let list = ListBody { page_limit, credit, prefix, cursor: &cursor };
        conn.send(&conn.header(), &Request::List(list));
        node.settle();
        let pages = conn.take_replies();
        assert!(!pages.is_empty() && pages.len() <= usize::from(credit));
        for (at, reply) in pages.iter().enumerate() {
            assert_eq!(reply.status(), Status::Ok);
            assert_eq!(reply.header.has_more(), at + 1 < pages.len());
            let page = ListPage::decode(&reply.body).unwrap();
            assert!(page.len() <= page_limit as usize);
            keys.extend(page.entries().map(|entry| entry.key.to_vec()));
        }
        let last = pages.last().unwrap();
        let next = ListPage::decode(&last.body).unwrap().cursor().to_vec();
        if next.is_empty() {
            assert_eq!(last.header.partition, PartitionId::NONE);
            return keys;
        }
        core = last.header.owner.index();
        assert_eq!(node.map.core_of(last.header.partition), last.header.owner);
        cursor = next;
    }
}

#[test]
fn listing_returns_every_key_once_over_pages_and_cores() {
    let node = TestNode::new(3);
    let conn = node.connect_client(0);
    let mut expected = BTreeSet::new();
    for n in 0..60_u32 {
        let key = format!("a/{n}").into_bytes();
        conn.put(&key, b"v");
        conn.put(format!("b/{n}").as_bytes(), b"v");
        expected.insert(key);
    }
    conn.call(&Request::Delete(DeleteBody { key: b"a/7", context: b"" }));
    expected.remove(&b"a/7"[..]);
    for (page_limit, credit) in [(1, 1), (7, 3), (1000, 1), (5, 64)] {
        let keys = list_all(&node, b"a/", page_limit, credit);
        assert_eq!(keys.len(), expected.len(), "page {page_limit}, credit {credit}");
        assert_eq!(keys.into_iter().collect::<BTreeSet<_>>(), expected);
    }
    assert_eq!(list_all(&node, b"", 1000, 1).len(), 119);
    assert!(list_all(&node, b"nothing", 10, 1).is_empty());
}

#[test]
fn listing_at_the_wrong_core_is_forwarded_and_invalid_cursors_are_refused() {
    let node = TestNode::new(2);
    node.connect_client(0).put(b"x", b"v");
    let conn = node.connect_client(1);
    let list = ListBody { page_limit: 10, credit: 5, prefix: b"", cursor: b"" };
    let reply = conn.call(&Request::List(list));
    assert!(reply.header.flags.contains(ReplyFlags::FORWARDED), "partition 0 is on core 0");
    let page = ListPage::decode(&reply.body).unwrap();
    let list = ListBody { prefix: b"other", cursor: page.cursor(), ..list };
    assert_eq!(conn.call(&Request::List(list)).status(), Status::Error(ErrorCode::BadCursor));
    let list = ListBody { prefix: b"", cursor: &[9; 30], ..list };
    assert_eq!(conn.call(&Request::List(list)).status(), Status::Error(ErrorCode::BadCursor));
}

#[test]
fn multi_get_reads_keys_of_all_cores() {
    let node = TestNode::new(3);
    let conn = node.connect_client(1);
    let mut keys = KeyListBuf::new();
    for n in 0..30_u32 {
        let key = format!("k{n}").into_bytes();
        assert!(keys.push(&key));
        if n % 3 != 0 {
            conn.put(&key, &n.to_le_bytes());
        }
    }
    conn.send(&conn.header(), &Request::MultiGet(keys.as_list()));
    node.settle();
    let frames = conn.take_replies();
    let mut seen = [false; 30];
    for (at, frame) in frames.iter().enumerate() {
        assert_eq!(frame.header.has_more(), at + 1 < frames.len());
        for entry in MultiGetResults::decode(&frame.body).unwrap() {
            let entry = entry.unwrap();
            let found = entry.result.unwrap();
            let n = u32::from(entry.index);
            let value = found.iter().next().map(|sibling| sibling.value.to_vec());
            assert_eq!(value, (n % 3 != 0).then(|| n.to_le_bytes().to_vec()));
            assert!(!seen[n as usize], "{n} twice");
            seen[n as usize] = true;
        }
    }
    assert!(seen.iter().all(|seen| *seen));
    assert_eq!(conn.core().in_flight(), 0);
}
