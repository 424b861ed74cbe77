//! A decoded request that does not borrow: for the queue of a front end, another core, or a wait.

use coronet_model::Token;

use super::{DecodeError, DeleteBody, PutBody, Request};
use crate::frame::{RequestFrame, RequestHeader};
use crate::limits::Limits;
use crate::op::Op;

/// A request whose key, context and value lie in a buffer of its owner. A request that is not for
/// one key has its encoded body there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackedRequest {
    pub header: RequestHeader,
    pub token: Option<Token>,
    key_bytes: usize,
    context_bytes: usize,
}

impl PackedRequest {
    /// Appends the bytes of the request to `into`. Overrides the header's operation with the
    /// request's. `selection`: that of a GET, or empty.
    #[inline(always)]
    pub fn pack(
        header: &RequestHeader,
        token: Option<&Token>,
        (request, selection): (&Request<'_>, &[u8]),
        into: &mut Vec<u8>,
    ) -> Self {
        let (key, context, rest): (&[u8], &[u8], &[u8]) = match request {
            Request::Get { key } => (key, &[], selection),
            Request::Put(put) | Request::Mutate(put) | Request::Restore(put) => {
                (put.key, put.context, put.value)
            }
            Request::Delete(delete) => (delete.key, delete.context, &[]),
            other => {
                other.write_body(into);
                (&[], &[], &[])
            }
        };
        into.reserve(key.len() + context.len() + rest.len());
        into.extend_from_slice(key);
        into.extend_from_slice(context);
        into.extend_from_slice(rest);
        PackedRequest {
            header: RequestHeader { op: request.op(), ..*header },
            token: token.copied(),
            key_bytes: key.len(),
            context_bytes: context.len(),
        }
    }

    /// Returns the request and its selection. `bytes`: those that [`Self::pack`] has appended.
    /// A request for one key is not [checked](Request::check_limits).
    #[inline]
    pub fn unpack<'a>(
        &self,
        bytes: &'a [u8],
        limits: &Limits,
    ) -> Result<(Request<'a>, &'a [u8]), DecodeError> {
        let (key, rest) = bytes.split_at(self.key_bytes);
        let (context, value) = rest.split_at(self.context_bytes);
        let request = match self.header.op {
            Op::Get => return Ok((Request::Get { key }, value)),
            Op::Put => Request::Put(PutBody { key, context, value }),
            Op::Mutate => Request::Mutate(PutBody { key, context, value }),
            Op::Restore => Request::Restore(PutBody { key, context, value }),
            Op::Delete => Request::Delete(DeleteBody { key, context }),
            _ => {
                let frame = RequestFrame { header: self.header, token: None, body: bytes };
                Request::decode(&frame, limits)?
            }
        };
        Ok((request, &[]))
    }
}
