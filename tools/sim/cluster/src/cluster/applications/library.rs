//! Commands as calls of the client library.

use coronet_net::client::{Client, ClientError, RequestOptions, Sibling};
use coronet_net::{Mutation, ReplyFlags, TypedValue};

use super::command::{Action, Command, Failure, Response, Success};
use crate::cluster::history::parse_write_id;

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Failure {
            code: error.code(),
            is_in_doubt: error.possibly_applied(),
            text: error.to_string(),
        }
    }
}

pub(super) async fn call(client: &Client, command: &Command) -> Response {
    let key = command.key.as_bytes();
    let mut options =
        RequestOptions::new().r(command.quorum).w(command.quorum).quorum_mode(command.mode);
    if let Some(lifetime) = command.action.lifetime() {
        options = options.ttl(lifetime);
    }
    if let Some(token) = command.idempotency_key {
        options = options.token(u128::from(token).to_le_bytes());
    }
    let mut values = Vec::new();
    let info = match command.action {
        Action::Get => {
            let found = client.get_with(key, &options).await?;
            values.extend(found.siblings.iter().map(decode_value));
            found.info
        }
        Action::Set(value, _) => {
            client.put_with(key, value.to_string().as_bytes(), &options).await?.info
        }
        Action::Delete => client.delete_with(key, &options).await?.info,
        Action::Increment => client.mutate_with(key, &Mutation::increment(1), &options).await?.info,
        action => unreachable!("the library has no {action:?}"),
    };
    let is_sloppy = info.flags.contains(ReplyFlags::SLOPPY);
    Ok(Success { values, is_void: false, acks: info.acks, is_sloppy })
}

fn decode_value(sibling: &Sibling) -> u64 {
    match sibling.typed {
        Some(TypedValue::Counter(count)) => u64::try_from(count).unwrap_or(0),
        _ => parse_write_id(&sibling.value),
    }
}
