//! Decodes the body of a PATCH: one mutation of a typed value.

use std::collections::BTreeMap;

use base64::Engine;
use coronet_ring::data_types::MAX_TYPED_BYTES;
use coronet_wire::{Limits, Mutation, MutationOp};
use serde::Deserialize;

use super::BASE64;
use super::refusal::Refusal;

/// Leaves room for base64 and quotes, and bounds the memory of the parsed strings.
const MAX_BODY_BYTES: usize = 2 * MAX_TYPED_BYTES;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MutationBody {
    #[serde(default)]
    path: Vec<String>,
    increment: Option<i64>,
    add: Option<Vec<String>>,
    remove: Option<Vec<String>>,
    assign: Option<String>,
    assign_fields: Option<BTreeMap<String, String>>,
    remove_fields: Option<Vec<String>>,
    #[serde(default)]
    touch: bool,
    encoding: Option<Encoding>,
    pub(super) context: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Base64,
}

impl MutationBody {
    pub(super) fn parse(body: &[u8]) -> Result<Self, Refusal> {
        check_size(body.len(), MAX_BODY_BYTES)?;
        serde_json::from_slice(body).map_err(|error| {
            Refusal::new(400, format!("the body must look like {{\"increment\": 1}}: {error}"))
        })
    }

    pub(super) fn encode_mutation(&self, limits: &Limits) -> Result<Vec<u8>, Refusal> {
        let Ok([op]) = <[MutationOp; 1]>::try_from(self.decode_ops()?) else {
            let text = "the body needs exactly one of increment, add, remove, assign, \
                        assign_fields, remove_fields and touch";
            return Err(Refusal::new(400, text));
        };
        let encoded = Mutation { path: self.decode_strings(&self.path)?, op }.encode();
        check_size(encoded.len(), limits.max_value as usize)?;
        Ok(encoded)
    }

    fn decode_ops(&self) -> Result<Vec<MutationOp>, Refusal> {
        let mut ops = Vec::from_iter(self.increment.map(MutationOp::Increment));
        if let Some(members) = &self.add {
            ops.push(MutationOp::Add(self.decode_strings(members)?));
        }
        if let Some(members) = &self.remove {
            ops.push(MutationOp::Remove(self.decode_strings(members)?));
        }
        if let Some(value) = &self.assign {
            ops.push(MutationOp::Assign(self.decode_string(value)?));
        }
        if let Some(fields) = &self.assign_fields {
            let names = self.decode_strings(fields.keys())?;
            let values = self.decode_strings(fields.values())?;
            ops.push(MutationOp::AssignFields(names.into_iter().zip(values).collect()));
        }
        if let Some(names) = &self.remove_fields {
            ops.push(MutationOp::RemoveFields(self.decode_strings(names)?));
        }
        ops.extend(self.touch.then_some(MutationOp::Touch));
        // Some generated clients send the lists that are not set as empty ones.
        if ops.len() > 1 {
            ops.retain(|op| !is_empty(op));
        }
        Ok(ops)
    }

    fn decode_strings<'a>(
        &self,
        texts: impl IntoIterator<Item = &'a String>,
    ) -> Result<Vec<Vec<u8>>, Refusal> {
        texts.into_iter().map(|text| self.decode_string(text)).collect()
    }

    fn decode_string(&self, text: &str) -> Result<Vec<u8>, Refusal> {
        let Some(Encoding::Base64) = self.encoding else { return Ok(text.into()) };
        BASE64.decode(text).map_err(|error| {
            Refusal::new(400, format!("a string is not base64: {error}; encode field names too"))
        })
    }
}

fn is_empty(op: &MutationOp) -> bool {
    match op {
        MutationOp::Add(list) | MutationOp::Remove(list) | MutationOp::RemoveFields(list) => {
            list.is_empty()
        }
        MutationOp::AssignFields(fields) => fields.is_empty(),
        MutationOp::Increment(_) | MutationOp::Assign(_) | MutationOp::Touch => false,
    }
}

fn check_size(len: usize, limit: usize) -> Result<(), Refusal> {
    if len <= limit {
        return Ok(());
    }
    Err(Refusal::new(413, format!("the mutation has {len} bytes, the limit is {limit}: split it")))
}
