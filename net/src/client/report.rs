//! Reports of a node, and explanations of requests.

use std::fmt;
use std::sync::Arc;

use coronet_model::CoreId;

use super::call::Target;
use super::link::Replies;
use super::{Client, ClientError, RequestOptions};
use crate::codec::Request;
use crate::report::{Explanation, NodeStatus, ReportKind, SettingStatus};

/// Receives the explanations of a request.
#[derive(Clone)]
pub(super) struct ExplanationSink(Arc<dyn Fn(Explanation) + Send + Sync>);

impl fmt::Debug for ExplanationSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ExplanationSink")
    }
}

impl ExplanationSink {
    /// Removes the explanation from the frames of a reply and passes it on.
    pub(super) fn take_explanations(&self, replies: &mut Replies) {
        let frames = replies.earlier.extract_if(.., |reply| reply.header.is_explanation());
        frames.filter_map(|frame| Explanation::decode(&frame.body)).for_each(&*self.0);
    }
}

impl RequestOptions {
    /// Makes the node explain how it serves the request. Calls `receive` for each attempt that gets
    /// a reply, errors included.
    ///
    /// ```
    /// use coronet_net::client::RequestOptions;
    ///
    /// let options = RequestOptions::new().explain(|explanation| eprintln!("{explanation}"));
    /// ```
    #[must_use]
    pub fn explain(mut self, receive: impl Fn(Explanation) + Send + Sync + 'static) -> Self {
        self.explain = Some(ExplanationSink(Arc::new(receive)));
        self
    }
}

impl Client {
    /// Reads load, latency, hot keys and the view of the cluster of the node this client connected
    /// to first.
    pub async fn node_status(&self) -> Result<NodeStatus, ClientError> {
        serde_json::from_str(&self.fetch_report(ReportKind::Status).await?).map_err(|error| {
            ClientError::Protocol(format!(
                "invalid status report: {error}; use a client of the node's release"
            ))
        })
    }

    /// Reads [`HEALTHY`](crate::report::HEALTHY), or why the node this client connected to first is
    /// not ready. Needs no right.
    pub async fn readiness(&self) -> Result<String, ClientError> {
        self.fetch_report(ReportKind::Readiness).await
    }

    /// Reads the settings in effect on the node this client connected to first.
    pub async fn settings(&self) -> Result<Vec<SettingStatus>, ClientError> {
        serde_json::from_str(&self.fetch_report(ReportKind::Settings).await?).map_err(|error| {
            ClientError::Protocol(format!(
                "invalid settings report: {error}; use a client of the node's release"
            ))
        })
    }

    /// Reads the metrics of the node this client connected to first, in the format of Prometheus.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        self.fetch_report(ReportKind::Metrics).await
    }

    pub(super) async fn fetch_report(&self, kind: ReportKind) -> Result<String, ClientError> {
        let request = Request::Report(kind);
        let options = RequestOptions::default();
        let replies = self.inner.call(Target::Core(CoreId(0)), &request, &options).await?;
        Ok(String::from_utf8_lossy(&replies.last.body).into_owned())
    }
}
