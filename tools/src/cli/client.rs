//! Connects to servers, and maps options to requests and client errors to exit codes.

use std::time::Duration;

use coronet_net::client::{Client, ClientBuilder, ClientError, ReplyInfo, RequestOptions};
use coronet_net::{ErrorCode, QuorumMode, ReplyFlags};

use super::exit::{CliError, Exit};
use super::options::{DurabilityArg, ReadArgs, RequestArgs, WriteArgs};
use crate::transfer::Store;

pub async fn connect(addr: &str) -> Result<Client, CliError> {
    Ok(builder().connect(addr).await?)
}

/// Connects to the node at `addr` only, for commands that concern this node or its view of the
/// cluster.
pub async fn connect_pinned(addr: &str) -> Result<Client, CliError> {
    Ok(builder().pinned().connect(addr).await?)
}

fn builder() -> ClientBuilder {
    Client::builder().name(concat!("coronet/", env!("CARGO_PKG_VERSION")))
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> CliError {
        CliError::new(to_exit(&error), error.to_string())
    }
}

fn to_exit(error: &ClientError) -> Exit {
    match error {
        ClientError::InvalidAddress(_) | ClientError::InvalidSize { .. } => Exit::Usage,
        ClientError::Protocol(_) => Exit::Failed,
        ClientError::Timeout { .. } => Exit::InDoubt,
        _ if error.possibly_applied() => Exit::InDoubt,
        ClientError::Connect { .. } | ClientError::ConnectionLost { .. } => Exit::Unavailable,
        ClientError::Server { code, .. } => code_to_exit(*code),
    }
}

fn code_to_exit(code: ErrorCode) -> Exit {
    match code {
        ErrorCode::InvalidArgument
        | ErrorCode::KeyTooLarge
        | ErrorCode::ValueTooLarge
        | ErrorCode::BadContext
        | ErrorCode::BadCursor => Exit::Usage,
        ErrorCode::DiskFull => Exit::Unavailable,
        ErrorCode::Corruption => Exit::Data,
        code if code.is_retryable() => Exit::Unavailable,
        _ => Exit::Failed,
    }
}

impl RequestArgs {
    pub fn options(&self) -> RequestOptions {
        let mut options = RequestOptions::new()
            .timeout(Duration::from_millis(u64::from(self.deadline_ms)))
            .last_write_wins(self.lww);
        if self.explain {
            options = options.explain(|explanation| eprintln!("{explanation}"));
        }
        match (self.strict, self.sloppy) {
            (true, _) => options.quorum_mode(QuorumMode::Strict),
            (_, true) => options.quorum_mode(QuorumMode::Sloppy),
            _ => options,
        }
    }
}

pub fn print_reply_info(info: &ReplyInfo) {
    eprintln!("{}", format_reply_info(info));
}

fn format_reply_info(info: &ReplyInfo) -> String {
    let mut text = format!(
        "node {}, {} acknowledgments from {} racks, {} us in the node, {}",
        info.node,
        info.acks,
        info.racks,
        info.server_time.as_micros(),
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
    pub fn options(&self) -> RequestOptions {
        self.request.options().r(self.r).monotonic(self.monotonic)
    }
}

impl WriteArgs {
    pub fn options(&self) -> RequestOptions {
        let options = self.request.options().w(self.w).durability(self.durability.into());
        match &self.context {
            Some(context) => options.context(context.0.clone()),
            None => options,
        }
    }
}

/// The server as the destination of transferred files.
pub struct Connected {
    client: Client,
    options: RequestOptions,
}

impl Connected {
    pub fn new(client: Client, request: &RequestArgs, durability: DurabilityArg) -> Connected {
        let options = request.options().durability(durability.into());
        Connected { client, options }
    }

    /// The lower limit of the server's and the user's, bytes.
    pub fn max_value(&self, user_limit: Option<u64>) -> u64 {
        let limit = u64::from(self.client.layout().limits().max_value);
        user_limit.map_or(limit, |user_limit| user_limit.min(limit))
    }
}

impl Store for Connected {
    async fn put(&self, key: &[u8], value: Vec<u8>) -> Result<(), CliError> {
        self.client.put_with(key, &value, &self.options).await?;
        Ok(())
    }

    async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CliError> {
        Ok(self.client.get_with(key, &self.options).await?.into_value())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(code: ErrorCode, possibly_applied: bool) -> ClientError {
        ClientError::Server { code, text: String::new(), possibly_applied }
    }

    #[test]
    fn possibly_applied_errors_exit_in_doubt() {
        assert_eq!(to_exit(&server(ErrorCode::Busy, false)), Exit::Unavailable);
        assert_eq!(to_exit(&server(ErrorCode::Busy, true)), Exit::InDoubt);
        assert_eq!(to_exit(&server(ErrorCode::InDoubt, true)), Exit::InDoubt);
        assert_eq!(to_exit(&ClientError::ConnectionLost { possibly_applied: true }), Exit::InDoubt);
        assert_eq!(
            to_exit(&ClientError::ConnectionLost { possibly_applied: false }),
            Exit::Unavailable
        );
        assert_eq!(to_exit(&ClientError::Timeout { possibly_applied: false }), Exit::InDoubt);
    }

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
            assert!(text.contains("3 acknowledgments from 2 racks, 7 us"), "{text}");
            for (_, other) in flags {
                assert_eq!(text.contains(other), other == word, "{text}");
            }
        }
    }

    #[test]
    fn server_errors_map_to_exit_codes() {
        assert_eq!(to_exit(&server(ErrorCode::DiskFull, false)), Exit::Unavailable);
        assert_eq!(to_exit(&server(ErrorCode::BadContext, false)), Exit::Usage);
        assert_eq!(to_exit(&server(ErrorCode::Corruption, false)), Exit::Data);
        assert_eq!(to_exit(&server(ErrorCode::Unsupported, false)), Exit::Failed);
    }
}
