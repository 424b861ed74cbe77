//! `coronet keyspace`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::{Args, Subcommand};
use coronet_net::client::Client;
use coronet_net::codec::KeyspaceInfo;
use serde::Serialize;

use super::confirm::require_consent;
use super::keyspace_losses::list_losses;
use super::{print, print_json};
use crate::common::exit::{CliError, Exit};

#[derive(Debug, Subcommand)]
pub enum KeyspaceCommand {
    /// Create a keyspace. Succeeds if it already exists with the same settings.
    Create(CreateArgs),
    /// Change settings of a keyspace while it is in use. Also works for `default`.
    Set(SetArgs),
    /// List keyspaces and their settings.
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Delete a keyspace and its data on all nodes. Only a restore uses its name again.
    #[command(visible_aliases = ["rm", "delete"])]
    Drop {
        /// Name of the keyspace.
        name: String,
        /// Confirm that the data is lost.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the keyspace.
    pub name: String,
    /// Store this many replicas of each key; `cluster plan --replicas` changes it later. Defaults
    /// to `cluster.replicas`.
    #[arg(long, value_name = "NUMBER")]
    pub n: Option<u8>,
    #[command(flatten)]
    pub settings: SettingArgs,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// Name of the keyspace.
    pub name: String,
    #[command(flatten)]
    pub settings: SettingArgs,
    /// Accept that fifo compaction, --lww or a smaller feed drops or hides stored data.
    #[arg(long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// The flag takes the next word as its value, even if that was meant as the name.
fn parse_switch(text: &str) -> Result<String, &'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "no" | "false" | "off" => Ok(text.to_owned()),
        _ => Err("use yes or no, and put the name of the keyspace before --linearizable"),
    }
}

#[derive(Debug, Args)]
pub struct SettingArgs {
    /// Set how many replicas must respond to a read by default: a number, one, quorum, all or
    /// available.
    #[arg(long, value_name = "N|quorum|all")]
    pub r: Option<String>,
    /// Set how many replicas must store a write by default: a number, one, quorum, all or
    /// available.
    #[arg(long, value_name = "N|quorum|all")]
    pub w: Option<String>,
    /// Let the last write win instead of storing siblings.
    #[arg(long, conflicts_with = "siblings")]
    pub lww: bool,
    /// Store concurrent versions as siblings.
    #[arg(long)]
    pub siblings: bool,
    /// Choose the compaction policy: bounded, leveled, tiered, lazy_leveled, tree or fifo, with
    /// parameters as in `tiered(fanout=6)`. Existing SSTables are compacted step by step.
    #[arg(long, value_name = "POLICY")]
    pub compaction: Option<String>,
    /// Flush the memtable of each core at this size, from 64KiB; `memory.memtable` of the node is
    /// the upper limit, and what `default` restores.
    #[arg(long, value_name = "SIZE")]
    pub memtable: Option<String>,
    /// Size the filters of new SSTables, 1 to 32 bits per key. `default` restores 10.
    #[arg(long, value_name = "BITS")]
    pub filter_bits: Option<String>,
    /// Compress new files with none, lz4 or zstd, or one per level as in `none/lz4/zstd`.
    /// `default` restores lz4.
    #[arg(long, value_name = "CODECS")]
    pub compression: Option<String>,
    /// Store new values of at least this size in blob files, which compactions do not rewrite: a
    /// size such as 4KiB, or off. `default` restores 16KiB.
    #[arg(long, value_name = "SIZE")]
    pub blob_threshold: Option<String>,
    /// Set the length of the key prefixes that filters of new SSTables contain, 0 (off) to 256
    /// bytes. Listings with a prefix of at least this length skip SSTables without it. `default`
    /// removes the setting.
    #[arg(long, value_name = "BYTES")]
    pub filter_prefix: Option<String>,
    /// Let new values expire this long after their write, such as 90s, 12h or 30d. `default`
    /// removes the setting.
    #[arg(long, value_name = "TIME")]
    pub ttl: Option<String>,
    /// Store this much of the latest changes on each node, for `coronet watch`: a size from 1MiB,
    /// or off.
    #[arg(long, value_name = "SIZE")]
    pub feed: Option<String>,
    /// Print the keyspace as JSON.
    #[arg(long)]
    pub json: bool,
    /// Give all reads and writes of a key one order; each then needs a majority. Put it after NAME.
    #[arg(long, value_name = "yes|no", num_args = 0..=1, default_missing_value = "yes")]
    #[arg(value_parser = parse_switch)]
    pub linearizable: Option<String>,
}

impl SettingArgs {
    /// The protocol restores a default by an empty value.
    fn collect_settings(&self) -> Vec<(&str, &str)> {
        let conflicts = match (self.lww, self.siblings) {
            (true, _) => Some("lww"),
            (_, true) => Some("siblings"),
            _ => None,
        };
        let named = [
            ("r", self.r.as_deref()),
            ("w", self.w.as_deref()),
            ("conflicts", conflicts),
            ("compaction", self.compaction.as_deref()),
            ("memtable", self.memtable.as_deref()),
            ("filter_bits", self.filter_bits.as_deref()),
            ("compression", self.compression.as_deref()),
            ("blob_threshold", self.blob_threshold.as_deref()),
            ("filter_prefix", self.filter_prefix.as_deref()),
            ("ttl", self.ttl.as_deref()),
            ("feed", self.feed.as_deref()),
            ("linearizable", self.linearizable.as_deref()),
        ];
        let given = named.into_iter().filter_map(|(name, value)| Some((name, value?)));
        given
            .map(|(name, value)| {
                (name, if value.eq_ignore_ascii_case("default") { "" } else { value })
            })
            .collect()
    }
}

pub async fn run(client: &Client, command: &KeyspaceCommand) -> Result<Exit, CliError> {
    let (keyspaces, json) = match command {
        KeyspaceCommand::Create(args) => {
            let n = args.n.map(|n| n.to_string());
            let mut settings = args.settings.collect_settings();
            settings.extend(n.as_deref().map(|n| ("n", n)));
            let created = client.create_keyspace(&args.name, &settings).await?;
            (vec![created], args.settings.json)
        }
        KeyspaceCommand::Set(args) => {
            let settings = args.settings.collect_settings();
            if settings.is_empty() {
                return Err(CliError::new(
                    Exit::Usage,
                    "no setting to change is given: see --help",
                ));
            }
            let old = client.keyspaces().await?.into_iter().find(|it| it.name == args.name);
            let losses = old.map(|old| list_losses(&settings, &old)).unwrap_or_default();
            if !losses.is_empty() {
                require_consent(&losses.join("; "), "change the keyspace?", args.yes)?;
            }
            (vec![client.alter_keyspace(&args.name, &settings).await?], args.settings.json)
        }
        KeyspaceCommand::Drop { name, yes } => {
            let loss = format!(
                "this deletes all data of {name} on all nodes, and only a restore reuses the name \
                 (`coronet truncate` retains it)"
            );
            require_consent(&loss, "drop the keyspace?", *yes)?;
            client.drop_keyspace(name).await?;
            print(
                format!("dropped {name}; nodes that are down drop it when they return\n")
                    .as_bytes(),
            )?;
            return Ok(Exit::Ok);
        }
        KeyspaceCommand::Ls(args) => (client.keyspaces().await?, args.json),
    };
    let policies = match command {
        KeyspaceCommand::Ls(_) => fetch_policies(client).await,
        _ => Policies::new(),
    };
    if json {
        keyspaces.iter().try_for_each(|it| print_json(&KeyspaceJson::of(it, &policies)))?;
    } else {
        print(format_keyspaces(&keyspaces, &policies).as_bytes())?;
    }
    Ok(Exit::Ok)
}

/// The compaction policy in use, by the name of the keyspace.
type Policies = BTreeMap<String, String>;

/// Empty if the node is of an earlier release, or the user may not read its status.
async fn fetch_policies(client: &Client) -> Policies {
    let keyspaces = client.keyspace_storage().await.unwrap_or_default().into_iter();
    keyspaces.filter(|it| !it.compaction.is_empty()).map(|it| (it.name, it.compaction)).collect()
}

#[derive(Serialize)]
struct KeyspaceJson<'a> {
    name: &'a str,
    id: String,
    version: u64,
    settings: BTreeMap<&'a str, &'a str>,
    /// The policy in use, also if `settings` name none.
    #[serde(skip_serializing_if = "Option::is_none")]
    compaction: Option<&'a String>,
}

impl<'a> KeyspaceJson<'a> {
    fn of(keyspace: &'a KeyspaceInfo, policies: &'a Policies) -> Self {
        let settings = keyspace.settings.iter();
        KeyspaceJson {
            name: &keyspace.name,
            id: keyspace.id.to_string(),
            version: keyspace.version,
            settings: settings.map(|(name, value)| (name.as_str(), value.as_str())).collect(),
            compaction: policies.get(&keyspace.name),
        }
    }
}

/// One line per keyspace.
fn format_keyspaces(keyspaces: &[KeyspaceInfo], policies: &Policies) -> String {
    let width = keyspaces.iter().map(|keyspace| keyspace.name.len()).max().unwrap_or(0);
    let mut table = String::new();
    for keyspace in keyspaces {
        // Writing to a String cannot fail.
        let _ = write!(table, "{:<width$}", keyspace.name);
        for (name, value) in &keyspace.settings {
            let _ = write!(table, "  {name}={value}");
        }
        let has_policy = keyspace.settings.iter().any(|(name, _)| name == "compaction");
        if let Some(policy) = policies.get(&keyspace.name).filter(|_| !has_policy) {
            let _ = write!(table, "  compaction={policy}");
        }
        table.push('\n');
    }
    table
}

#[cfg(test)]
mod tests {
    use coronet_ring::KeyspaceId;

    use super::*;

    #[test]
    fn line_shows_name_and_settings() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let keyspace = |name: &str| KeyspaceInfo {
            id: KeyspaceId::of(name),
            version: 1,
            name: name.to_owned(),
            settings: vec![pair("n", "3"), pair("compaction", "tiered(fanout=6)")],
        };
        let policies = Policies::from([pair("default", "leveled"), pair("x", "leveled")]);
        let unset = KeyspaceInfo { settings: vec![pair("n", "3")], ..keyspace("x") };
        assert_eq!(format_keyspaces(&[unset], &policies), "x  n=3  compaction=leveled\n");
        let table = format_keyspaces(&[keyspace("default"), keyspace("x")], &policies);
        let rest = "  n=3  compaction=tiered(fanout=6)\n";
        assert_eq!(table, format!("default{rest}x      {rest}"));
    }
}
