//! The commands of operators that [`Request`](crate::codec::Request) lacks.

use std::pin::pin;

use coronet_ring::CoreId;

use super::call::{Target, check_status};
use super::host::{Instant, timeout_at};
use super::{Client, ClientError};
use crate::codec::{OperatorCommand, StatsReply};
use crate::{FrameWriter, Op, RequestHeader};

impl Client {
    /// Sends the command once, to the node that this client connected to first.
    pub async fn send_command(&self, command: &OperatorCommand) -> Result<StatsReply, ClientError> {
        let cluster = self.inner.cluster();
        let deadline = Instant::now() + cluster.settings().request_timeout;
        let node = cluster.view().choose_node(Target::Core(CoreId(0)), &[]);
        let link = node.acquire_link(cluster.settings(), CoreId(0), deadline).await?;
        let encode = |id, out: &mut _| {
            let mut frame = FrameWriter::request(out, &RequestHeader::new(Op::Admin, id), None);
            command.write(frame.body());
            frame.finish();
        };
        let replies = timeout_at(deadline, pin!(link.call(encode)))
            .await
            .map_err(|_| ClientError::Timeout { possibly_applied: false })?
            .map_err(|_| ClientError::ConnectionLost { possibly_applied: false })?;
        let replies = check_status(replies, false, false, false).map_err(|failed| failed.error)?;
        Ok(StatsReply::decode(&replies.last.body)?)
    }
}
