//! `GET /values?key=a&key=b`: reads several keys, each with its own result.

use coronet_ring::key_hash;
use coronet_wire::Limits;
use coronet_wire::codec::{KeyListBuf, MultiGetResult, MultiGetResults};

use super::refusal::{Refusal, TOO_LARGE, name_error};
use super::request::decode_key;
use super::response::{
    JSON_CONTENT_TYPE, ResponseOptions, ResponseWriter, start_versions, write_error_body,
};
use crate::text::write_opaque;

const MAX_KEYS: usize = 1000;
/// The keys that arrive after so many bytes of results get an error.
const MAX_RESULT_BYTES: usize = 4 << 20;

pub(super) fn decode_keys(query: &str, limits: &Limits) -> Result<KeyListBuf, Refusal> {
    let mut keys = KeyListBuf::new();
    for pair in query.split('&') {
        let Some(key) = pair.strip_prefix("key=").filter(|key| !key.is_empty()) else {
            let text = format!("{pair:?} is no key: name them as in /values?key=a&key=b");
            return Err(Refusal::new(400, text));
        };
        if keys.len() == MAX_KEYS || !keys.push(&decode_key(&key.replace('+', " "), limits)?) {
            return Err(Refusal::new(413, format!("over {MAX_KEYS} keys: send several requests")));
        }
    }
    Ok(keys)
}

/// The results so far, as JSON, in the order of the keys.
#[derive(Debug)]
pub(super) struct ManyKeys {
    pub(super) hashes: Vec<u64>,
    results: Vec<Vec<u8>>,
    bytes: usize,
}

impl ManyKeys {
    pub(super) fn new(keys: &KeyListBuf) -> Self {
        let hashes = keys.as_list().iter().map(key_hash).collect();
        ManyKeys { hashes, results: vec![Vec::new(); keys.len()], bytes: 0 }
    }

    pub(super) fn add_results(&mut self, frame: &[u8]) {
        let entries = MultiGetResults::decode(frame).into_iter().flatten().flatten();
        for MultiGetResult { index, result } in entries {
            let Some(json) = self.results.get_mut(usize::from(index)) else { continue };
            match result {
                Ok(_) if self.bytes >= MAX_RESULT_BYTES => {
                    write_error_body(json, TOO_LARGE, "the response is full: read this key again");
                }
                Ok(found) => {
                    start_versions(json, &found);
                    json.extend_from_slice(b",\"context\":\"");
                    write_opaque(json, found.context());
                    json.extend_from_slice(b"\"}");
                }
                Err(code) => write_error_body(json, name_error(code), code.text()),
            }
            self.bytes += json.len();
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>, options: ResponseOptions<'_>) {
        ResponseWriter::start(out, 200, JSON_CONTENT_TYPE, options).finish(|body| {
            body.extend_from_slice(b"{\"results\":[");
            body.extend_from_slice(&self.results.join(&b','));
            body.extend_from_slice(b"]}");
        });
    }
}
