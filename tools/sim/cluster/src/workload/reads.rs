//! Reads of the clients, checked against the [`model`](crate::model).

use std::collections::BTreeSet;

use coronet_net::codec::{GetReply, KeyListBuf, ListBody, ListPage, MultiGetResults, Request};
use coronet_net::{Op, RequestHeader, Status};

use super::{KEY_PREFIX, Workload};
use crate::client::{Client, Reply};
use crate::model::WriteMode;

impl Workload {
    pub async fn check_key(&self, client: &Client, key: &[u8]) {
        let header = RequestHeader::new(Op::Get, 0);
        if let Some(reply) = client.call(&Request::Get { key }, &header, None).await
            && let Some((shown, context)) = decode_siblings(&reply)
        {
            let mut model = self.model.borrow_mut();
            let key_model = model.key(key);
            key_model.check_siblings(key, &shown);
            if self.draw_below(2) == 0 && key_model.mode == WriteMode::Context {
                key_model.context = context;
            }
        }
    }

    pub(super) async fn check_multi_get(&self, client: &Client, keys: &[Vec<u8>]) {
        let mut list = KeyListBuf::new();
        assert!(keys.iter().all(|key| list.push(key)), "{} keys exceed one multi-get", keys.len());
        let header = RequestHeader::new(Op::MultiGet, 0);
        let mut replies = client.send(&Request::MultiGet(list.as_list()), &header, None);
        let mut seen = BTreeSet::new();
        loop {
            let Some(reply) = replies.recv().await else { return };
            if is_refusal(&reply) {
                return;
            }
            self.check_results(keys, &reply.body, &mut seen);
            if !reply.header.has_more() {
                break;
            }
        }
        assert_eq!(seen.len(), keys.len(), "keys returned by a multi-get");
    }

    fn check_results(&self, keys: &[Vec<u8>], body: &[u8], seen: &mut BTreeSet<u16>) {
        let results = match MultiGetResults::decode(body) {
            Ok(results) => results,
            Err(error) => panic!("cannot decode the reply to a multi-get: {error}"),
        };
        for entry in results {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => panic!("cannot decode a result of a multi-get: {error}"),
            };
            assert!(seen.insert(entry.index), "key {} is returned twice", entry.index);
            let key = &keys[usize::from(entry.index)];
            match entry.result {
                Ok(found) => {
                    self.model.borrow_mut().key(key).check_siblings(key, &collect_values(&found))
                }
                Err(code) => assert!(code.is_retryable(), "a key of a multi-get: {code}"),
            }
        }
    }

    /// `None`: the connection broke or the node refused.
    pub async fn list_keys(&self, client: &Client) -> Option<BTreeSet<Vec<u8>>> {
        let mut found = BTreeSet::new();
        let mut cursor = Vec::new();
        loop {
            let list = ListBody {
                page_limit: 1 + u32::try_from(self.draw_below(20)).unwrap_or(0),
                credit: 1 + u16::try_from(self.draw_below(4)).unwrap_or(0),
                prefix: KEY_PREFIX,
                cursor: &cursor,
            };
            let mut replies =
                client.send(&Request::List(list), &RequestHeader::new(Op::List, 0), None);
            let next = loop {
                let reply = replies.recv().await?;
                if is_refusal(&reply) {
                    return None;
                }
                let page = match ListPage::decode(&reply.body) {
                    Ok(page) => page,
                    Err(error) => panic!("cannot decode a page of a listing: {error}"),
                };
                for entry in page.entries() {
                    let name = String::from_utf8_lossy(entry.key).into_owned();
                    assert!(entry.key.starts_with(KEY_PREFIX), "{name} does not have the prefix");
                    assert!(entry.siblings > 0, "{name} is listed without a sibling");
                    assert!(found.insert(entry.key.to_vec()), "{name} is listed twice");
                }
                if !reply.header.has_more() {
                    break page.cursor().to_vec();
                }
            };
            if next.is_empty() {
                return Some(found);
            }
            cursor = next;
        }
    }

    pub(super) async fn check_list(&self, client: &Client) {
        let must_exist: Vec<Vec<u8>> = {
            let model = self.model.borrow();
            let keys =
                model.keys.iter().filter(|(_, key_model)| key_model.mode == WriteMode::Blind);
            keys.filter(|(_, key_model)| key_model.is_certainly_present())
                .map(|(key, _)| key.clone())
                .collect()
        };
        if let Some(found) = self.list_keys(client).await {
            for key in must_exist {
                let name = String::from_utf8_lossy(&key).into_owned();
                assert!(found.contains(&key), "{name} is missing from the listing");
            }
        }
    }

    pub(super) async fn check_other_requests(&self, client: &Client, keys: &[Vec<u8>]) {
        let key = &keys[self.draw_index(keys.len())];
        let ping = Request::Ping(b"ping");
        for request in [ping, Request::Stats, Request::Route { key }] {
            let header = RequestHeader::new(request.op(), 0);
            if let Some(reply) = client.call(&request, &header, None).await {
                assert!(!matches!(reply.header.status, Status::NotFound), "{}", request.op());
                if let Request::Ping(bytes) = request {
                    assert_eq!(reply.body, bytes);
                }
            }
        }
    }

    /// Reads and lists all keys after a restart. What the node returns is the new base of the
    /// model.
    ///
    /// # Panics
    /// If an acknowledged write is missing, a value was never written, or the listing differs from
    /// the reads.
    pub async fn verify_all_keys(&self) {
        let client = self.reconnect().await;
        let keys: Vec<Vec<u8>> = self.model.borrow().keys.keys().cloned().collect();
        let mut present = BTreeSet::new();
        for key in keys {
            let header = RequestHeader::new(Op::Get, 0);
            let (shown, context) = loop {
                let reply = client.call(&Request::Get { key: &key }, &header, None).await;
                match reply.as_ref().and_then(decode_siblings) {
                    Some(decoded) => break decoded,
                    None => assert!(client.is_open(), "an idle connection broke"),
                }
                self.pause(1_000).await;
            };
            self.model.borrow_mut().key(&key).rebase(&key, &shown, &context);
            if !shown.is_empty() {
                present.insert(key);
            }
        }
        let listed = loop {
            match self.list_keys(&client).await {
                Some(listed) => break listed,
                None => self.pause(1_000).await,
            }
        };
        assert_eq!(listed, present, "listing and reading differ");
    }
}

fn is_refusal(reply: &Reply) -> bool {
    match reply.header.status {
        Status::Ok | Status::NotFound => false,
        Status::Error(code) => {
            assert!(code.is_retryable(), "read refused: {code}");
            true
        }
    }
}

fn collect_values(siblings: &GetReply<'_>) -> Vec<Vec<u8>> {
    let alive = siblings.iter().filter(|sibling| !sibling.tombstone);
    alive.map(|sibling| sibling.value.to_vec()).collect()
}

/// Values and context in a GET response; `None`: the node refused for now.
fn decode_siblings(reply: &Reply) -> Option<(Vec<Vec<u8>>, Vec<u8>)> {
    if is_refusal(reply) {
        return None;
    }
    match GetReply::decode(&reply.body) {
        Ok(found) => {
            let shown = collect_values(&found);
            assert_eq!(
                shown.is_empty(),
                reply.header.status == Status::NotFound,
                "status of a GET"
            );
            Some((shown, found.context().to_vec()))
        }
        Err(error) => panic!("cannot decode the reply to a GET: {error}"),
    }
}
