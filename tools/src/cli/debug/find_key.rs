//! `coronet debug find-key`: lists keys until one has the hash that a log or a report shows.

use clap::Args;
use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_net::codec::{AdminRequest, KeyListBuf};
use coronet_text::{MaskedKey, escape_bytes};

use crate::cli::print;
use crate::common::exit::{CliError, Exit};

/// Every node accepts a frame of 16 KiB.
const MAX_BATCH_BYTES: usize = 15 << 10;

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
        match search_keyspace(client, &keyspace.name, (prefix, args.name.hash)).await {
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
            "no key has this hash: it was deleted or has expired, or the name is from another cluster",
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

/// Only a node has the secret of the hash, so the listed keys go back to it.
async fn search_keyspace(
    client: &Client,
    keyspace: &str,
    (prefix, hash): (&str, u64),
) -> Result<Option<Vec<u8>>, ClientError> {
    let keyspace_client = client.keyspace(keyspace);
    let mut listing = keyspace_client.list(prefix.as_bytes());
    let mut next = listing.next().await?;
    while next.is_some() {
        let mut batch = KeyListBuf::new();
        while let Some(listed) = &next
            && (batch.is_empty() || batch.bytes() + listed.key.len() <= MAX_BATCH_BYTES)
            && batch.push(&listed.key)
        {
            next = listing.next().await?;
        }
        let keys = batch.as_list();
        let request = AdminRequest::FindMasked { keyspace, hash, keys };
        if let Some(position) = client.admin(request, &RequestOptions::new()).await?.get("position")
        {
            return Ok(keys.iter().nth(position as usize).map(<[u8]>::to_vec));
        }
    }
    Ok(None)
}
