//! Requests of operator tools for which the client has no dedicated method.

use coronet_model::CoreId;

use super::call::Target;
use super::node::build_hello;
use super::{Client, ClientError, RequestOptions};
use crate::ReplyFlags;
use crate::codec::{HelloReply, Request};

/// The last frame of a successful reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawReply {
    /// How the node served the request.
    pub flags: ReplyFlags,
    /// Input for a decoder of [`codec`](crate::codec).
    pub body: Vec<u8>,
}

impl Client {
    /// Sends a request with the usual retries. One with a key goes to a replica, any other to the
    /// node that this client connected to first.
    ///
    /// ```no_run
    /// use coronet_net::client::RequestOptions;
    /// use coronet_net::codec::Request;
    ///
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// let reply = client.send_raw(&Request::Ping(b"echo"), &RequestOptions::new()).await?;
    /// assert_eq!(reply.body, b"echo");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn send_raw(
        &self,
        request: &Request<'_>,
        options: &RequestOptions,
    ) -> Result<RawReply, ClientError> {
        let target = match request {
            Request::Checkpoint(request) => Target::Core(request.core),
            _ => request.key().map_or(Target::Core(CoreId(0)), Target::Key),
        };
        let reply = self.inner.call(target, request, options).await?.last;
        Ok(RawReply { flags: reply.header.flags, body: reply.body })
    }

    /// Reads the cluster time from any reachable node, in microseconds since the Unix epoch.
    pub async fn fetch_server_micros(&self) -> Result<u64, ClientError> {
        let hello = Request::Hello(build_hello(self.inner.cluster().settings(), CoreId::ANY));
        let replies = self.inner.call(Target::AnyNode, &hello, &RequestOptions::new()).await?;
        Ok(HelloReply::decode(&replies.last.body)?.wall_micros)
    }
}
