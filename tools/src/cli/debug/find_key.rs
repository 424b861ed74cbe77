//! `coronet debug find-key`: lists keys until one has the hash that a log or a report shows.

use clap::Args;
use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError};
use coronet_net::text::{MaskedKey, escape_bytes};

use crate::cli::print;
use crate::common::exit::{CliError, Exit};

#[derive(Debug, Args)]
pub struct FindKeyArgs {
    /// The name in a log or report, such as sess:…5f1d7a0c9b3e2846, or its last 16 digits.
    #[arg(value_parser = parse_name)]
    name: MaskedKey,
    /// Search only the keys that begin with this, such as the prefix that you may list.
    #[arg(long)]
    prefix: Option<String>,
}

fn parse_name(text: &str) -> Result<MaskedKey, &'static str> {
    MaskedKey::parse(text).ok_or("the name must end with 16 hex digits: copy all of it")
}

pub(super) async fn find_key(client: &Client, args: &FindKeyArgs) -> Result<Exit, CliError> {
    let prefix = args.prefix.as_ref().unwrap_or(&args.name.prefix);
    let (mut is_found, mut denied) = (false, Vec::new());
    for keyspace in client.keyspaces().await? {
        match search_keyspace(&client.keyspace(&keyspace.name), prefix, &args.name).await {
            Ok(Some(key)) => {
                is_found = true;
                print(format!("{} {}\n", keyspace.name, escape_bytes(&key)).as_bytes())?;
            }
            Ok(None) => {}
            Err(error) if error.code() == Some(ErrorCode::Denied) => denied.push(keyspace.name),
            Err(error) => return Err(error.into()),
        }
    }
    match (is_found, denied.is_empty()) {
        (true, _) => Ok(Exit::Ok),
        (false, true) => Err(CliError::new(
            Exit::NotFound,
            "no key has this hash: it was deleted or has expired",
        )),
        (false, false) => Err(CliError::new(
            Exit::Denied,
            format!(
                "not found, but you may not list {prefix:?} in {}: give the prefix of your grant \
                 with --prefix",
                denied.join(", ")
            ),
        )),
    }
}

async fn search_keyspace(
    client: &Client,
    prefix: &str,
    name: &MaskedKey,
) -> Result<Option<Vec<u8>>, ClientError> {
    let mut listing = client.list(prefix.as_bytes());
    while let Some(listed) = listing.next().await? {
        if name.is_name_of(&listed.key) {
            return Ok(Some(listed.key));
        }
    }
    Ok(None)
}
