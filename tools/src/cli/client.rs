//! Connects to servers, and maps options to requests.

use std::time::Duration;

use anstream::eprintln;
use coronet_net::ReplyFlags;
use coronet_net::client::{Client, ClientBuilder, ReplyInfo, RequestOptions};
use coronet_text::format_count;

use super::options::{ReadArgs, WriteArgs};
use crate::bench::histogram::format_micros;
use crate::common::args::{DurabilityArg, RequestArgs};
use crate::common::client_error::CHECK_PORT_ADVICE;
use crate::common::exit::{CliError, Exit};
use crate::common::login::Login;
use crate::files::Store;

const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects within the deadline of a request. Each address gets an equal share of it.
pub async fn connect_for(addr: &str, request: &RequestArgs) -> Result<Client, CliError> {
    let deadline = Duration::from_millis(request.deadline_ms.into());
    let share = deadline / addr.split(',').count() as u32;
    let connecting =
        configure_client().connect_timeout(share.min(MAX_CONNECT_TIMEOUT)).connect(addr);
    let connected = tokio::time::timeout(deadline, connecting).await.map_err(|_| {
        let text = format!(
            "{addr} did not reply in {deadline:?}: raise --deadline-ms, or {CHECK_PORT_ADVICE}"
        );
        CliError::new(Exit::Unavailable, text)
    })?;
    Ok(connected?)
}

pub async fn connect(addr: &str) -> Result<Client, CliError> {
    Ok(configure_client().connect(addr).await?)
}

/// Connects to the node at `addr` only, for commands that concern this node or its view of the
/// cluster.
pub async fn connect_pinned(addr: &str) -> Result<Client, CliError> {
    Ok(configure_client().pinned().connect(addr).await?)
}

pub(super) fn configure_client() -> ClientBuilder {
    Login::current().client_builder().name(concat!("coronet/", env!("CARGO_PKG_VERSION")))
}

pub fn print_reply_info(info: &ReplyInfo, is_verbose: bool) {
    if is_verbose {
        eprintln!("{}", format_reply_info(info));
    } else if info.flags.contains(ReplyFlags::SLOPPY) && info.acks > 0 {
        eprintln!(
            "the quorum was sloppy: another node stood in for a replica, so reads can miss writes \
             until it is back; --strict refuses that"
        );
    }
}

fn format_reply_info(info: &ReplyInfo) -> String {
    let mut text = format!(
        "node {}, {} from {}, {} in the node, {}",
        info.node,
        format_count(info.acks, "acknowledgment"),
        format_count(info.racks, "rack"),
        format_micros(info.server_time.as_micros() as f64),
        info.epoch
    );
    for (flag, name) in [
        (ReplyFlags::FORWARDED, ", forwarded"),
        (ReplyFlags::SLOPPY, ", sloppy"),
        (ReplyFlags::REPAIRED, ", repaired"),
        (ReplyFlags::HEDGED, ", hedged"),
    ] {
        text.push_str(if info.flags.contains(flag) { name } else { "" });
    }
    text
}

impl ReadArgs {
    pub fn to_options(&self) -> RequestOptions {
        self.request.to_options().r(self.r).monotonic(self.monotonic)
    }
}

impl WriteArgs {
    pub fn to_options(&self) -> RequestOptions {
        let options = self.request.to_options().w(self.w).durability(self.durability.into());
        match &self.context {
            Some(context) => options.context(context.0.clone()),
            None => options,
        }
    }
}

/// The server as the destination of transferred files.
pub struct RemoteStore {
    client: Client,
    options: RequestOptions,
}

impl RemoteStore {
    pub fn new(client: Client, request: &RequestArgs, durability: DurabilityArg) -> RemoteStore {
        let options = request.to_options().durability(durability.into());
        RemoteStore { client, options }
    }

    /// The smaller of the server's and the user's limit, in bytes.
    pub fn max_value(&self, user_limit: Option<u64>) -> u64 {
        let limit = u64::from(self.client.layout().limits().max_value);
        user_limit.map_or(limit, |user_limit| user_limit.min(limit))
    }
}

impl Store for RemoteStore {
    async fn put(&self, key: &[u8], value: Vec<u8>) -> Result<(), CliError> {
        self.client.put_with(key, &value, &self.options).await?;
        Ok(())
    }

    async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CliError> {
        Ok(self.client.get_with(key, &self.options).await?.into_value()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_info_names_exactly_the_flags_set() {
        use coronet_ring::{Epoch, NodeId};
        let flags = [
            (ReplyFlags::SLOPPY, "sloppy"),
            (ReplyFlags::REPAIRED, "repaired"),
            (ReplyFlags::HEDGED, "hedged"),
            (ReplyFlags::FORWARDED, "forwarded"),
        ];
        for (flag, word) in flags {
            let info = ReplyInfo {
                flags: flag,
                acks: 3,
                racks: 2,
                server_time: Duration::from_micros(7),
                node: NodeId(1),
                owner: None,
                epoch: Epoch(4),
            };
            let text = format_reply_info(&info);
            assert!(text.contains("3 acknowledgments from 2 racks, 7.00 us"), "{text}");
            for (_, other) in flags {
                assert_eq!(text.contains(other), other == word, "{text}");
            }
        }
    }
}
