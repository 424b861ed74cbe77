//! The settings of a keyspace that change what a record means.

use std::time::Duration;

use coronet_net::client::{Client, RequestOptions};
use coronet_text::parse_lifetime;

use crate::common::exit::CliError;

pub struct KeyspaceRules {
    pub ttl: Option<String>,
    pub is_lww: bool,
}

impl KeyspaceRules {
    pub fn parse_ttl(&self) -> Option<Duration> {
        self.ttl.as_deref().and_then(parse_lifetime)
    }

    pub async fn fetch(client: &Client, options: &RequestOptions) -> Result<Self, CliError> {
        let keyspaces = client.keyspaces().await?;
        let keyspace = keyspaces.iter().find(|keyspace| keyspace.id == client.keyspace_id());
        if keyspace.is_none() {
            // The refusal of any key says whether the keyspace or a right is missing.
            client.get_with(b"key", options).await?;
        }
        let find = |name: &str| Some(keyspace?.settings.iter().find(|it| it.0 == name)?.1.clone());
        Ok(KeyspaceRules {
            ttl: find("ttl").filter(|ttl| ttl.starts_with(|first: char| first.is_ascii_digit())),
            is_lww: find("conflicts").is_some_and(|conflicts| conflicts == "lww"),
        })
    }
}
