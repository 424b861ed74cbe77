//! `coronet config`: shows and changes the settings of one running node.

use anstream::eprintln;
use clap::Subcommand;
use coronet_net::client::Client;
use coronet_net::codec::AdminRequest;

use super::admin::send_admin_request;
use super::{print, print_json};
use crate::common::exit::{CliError, Exit};

/// Far above any valid name or value, and within what the protocol can encode.
const MAX_ARGUMENT_BYTES: usize = 1024;

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print the settings in effect and the source of each. Secrets are hidden.
    Get {
        /// A group such as `memory`, or one setting, of which only the value is printed. Exits with
        /// code 3 if that setting is unset.
        name: Option<String>,
        /// Print one JSON object per setting.
        #[arg(long)]
        json: bool,
    },
    /// Change a setting on this node until it restarts.
    Set {
        /// A setting that `config get` marks as live.
        name: String,
        /// New value, such as 64MiB or 250ms.
        value: String,
    },
}

pub async fn run(client: &Client, command: &ConfigCommand) -> Result<Exit, CliError> {
    match command {
        ConfigCommand::Get { name, json } => print_settings(client, name.as_deref(), *json).await,
        ConfigCommand::Set { name, value } => change_setting(client, name, value).await,
    }
}

async fn print_settings(client: &Client, name: Option<&str>, json: bool) -> Result<Exit, CliError> {
    let mut settings = client.settings().await?;
    if let Some(name) = name {
        let group = format!("{name}.");
        settings.retain(|setting| setting.name == name || setting.name.starts_with(&group));
        if settings.is_empty() {
            let text = format!("no setting or group is called `{name}`: see `coronet config get`");
            return Err(CliError::usage(text));
        }
    }
    for setting in &settings {
        if json {
            print_json(setting)?;
        } else if name == Some(&setting.name) {
            let Some(value) = &setting.value else { return Ok(Exit::NotFound) };
            print(format!("{value}\n").as_bytes())?;
        } else {
            print(format!("{setting}\n").as_bytes())?;
        }
    }
    Ok(Exit::Ok)
}

async fn change_setting(client: &Client, name: &str, value: &str) -> Result<Exit, CliError> {
    let bytes = name.len().max(value.len());
    if bytes > MAX_ARGUMENT_BYTES {
        let text = format!("an argument has {bytes} bytes: use at most {MAX_ARGUMENT_BYTES}");
        return Err(CliError::usage(text));
    }
    send_admin_request(client, AdminRequest::Set { name, value }).await?;
    let node = client.layout().node_id();
    eprintln!(
        "changed on node {node} until it restarts; to make it permanent, edit its settings file"
    );
    Ok(Exit::Ok)
}
