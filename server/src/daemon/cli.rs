//! The command line of `coronetd`.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, Parser, Subcommand};

use crate::config::{expand_path, parse_listen_address};

const EXIT_CODES: &str = "\
Flags override environment variables (CORONET_GROUP_NAME), which override the settings file.
CORONET_CLUSTER_CREATE=true founds a cluster without `coronet cluster create`.
Set it only for the first start.

Exit codes:
  0   stopped by SIGTERM or SIGINT after finishing all requests
  2   invalid arguments
  63  cannot join the cluster
  64  invalid settings
  65  damaged or foreign file in the data directory
  66  an engine cannot be opened
  67  an engine cannot be closed
  68  no temporary directory
  69  runtime or operating system error
  70  kernel too old
  71  io_uring not available
  72  limit of locked memory too low
  73  limit of open files too low
  74  no access to the data directory
  75  no direct I/O on the data directory
  76  not enough free disk space
  77  data directory in use by another process
  78  port not available
  79  not enough CPUs
  130, 143  stopped at once by a second SIGINT or SIGTERM";

/// Server of Coronet, a distributed key-value store.
#[derive(Debug, Parser)]
#[command(
    name = "coronetd",
    version,
    about,
    args_conflicts_with_subcommands = true,
    after_help = EXIT_CODES
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub serve: ServeArgs,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a development node or cluster on the loopback interface, without a settings file.
    Dev(DevArgs),
    /// Check a settings file together with the environment and print the effective settings.
    CheckConfig {
        /// Check this settings file (TOML).
        file: PathBuf,
    },
    /// Print a settings file that explains every setting and its default.
    ExampleConfig,
}

#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Read the settings from this TOML file.
    #[arg(long, value_name = "FILE", value_parser = build_path_parser())]
    pub config: Option<PathBuf>,
    /// Store all data in this directory.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Serve clients on this address, such as 127.0.0.1:4720.
    #[arg(long, value_name = "ADDR")]
    pub listen: Option<String>,
    /// Serve Redis clients on this port of the loopback interface, or on this address.
    #[arg(long, value_name = "PORT|ADDR", value_parser = parse_resp_address)]
    pub resp: Option<String>,
    /// Run N data cores, or one on each CPU of a list such as 0-3,6.
    #[arg(long, value_name = "N|LIST")]
    pub cores: Option<String>,
    /// Run a control core on each CPU of a list, or with "shared:N" on the first N data cores.
    /// Without this and --cores, a new cluster node with 4 CPUs or more gives them a quarter.
    #[arg(long, value_name = "LIST|shared[:N]")]
    pub control_core: Option<String>,
    /// Join the running cluster of the node with this client address. Keep the flag for later
    /// starts: they do not contact the address, but a member does not start without it.
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// Replace a node that has lost its disk and rebuild its data from the other replicas. Requires
    /// --join and an empty data directory; `coronet status` shows the id.
    #[arg(long, value_name = "NODE_ID")]
    pub replace: Option<String>,
    /// Allow listening on addresses that other machines can reach. Connections are neither
    /// encrypted nor authenticated.
    #[arg(long)]
    pub insecure: bool,
}

fn parse_resp_address(text: &str) -> Result<String, String> {
    parse_listen_address(text).map(|address| address.to_string())
}

fn build_path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(expand_path)
}

impl ServeArgs {
    /// The given flags as pairs of setting and value.
    pub fn to_settings(&self) -> Vec<(&'static str, String)> {
        let given = [
            ("data_dir", &self.data_dir),
            ("listen.clients", &self.listen),
            ("listen.resp", &self.resp),
            ("cores.data", &self.cores),
            ("cores.control", &self.control_core),
            ("cluster.join", &self.join),
            ("cluster.replace", &self.replace),
        ];
        let mut settings: Vec<_> = given
            .into_iter()
            .filter_map(|(name, value)| value.as_ref().map(|value| (name, value.clone())))
            .collect();
        if self.insecure {
            settings.push(("insecure", "true".to_owned()));
        }
        settings
    }
}

#[derive(Debug, Args)]
pub struct DevArgs {
    /// Use this data directory instead of a temporary one that is removed at exit.
    #[arg(long, value_name = "DIR", value_parser = build_path_parser())]
    pub data_dir: Option<PathBuf>,
    /// Run N data cores, or one on each CPU of a list such as 0-3,6.
    #[arg(long, value_name = "N|LIST", default_value = "1")]
    pub cores: String,
    /// Serve the first node's clients on this port. Its peer port is the next one; the ports of
    /// each further node are 10 higher.
    #[arg(long, default_value_t = 4720, value_parser = clap::value_parser!(u16).range(..=65_000))]
    pub port: u16,
    /// Serve Redis clients on this port; each further node uses a port that is 10 higher.
    #[arg(long, value_name = "PORT")]
    pub resp: Option<u16>,
    /// Start this number of nodes, each in its own process.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Store this number of replicas of each key, at most one per node.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub replicas: u8,
    /// Join the running cluster of the node with this client address.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "nodes")]
    pub join: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_consistent() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
    }

    #[test]
    fn only_given_flags_become_settings() {
        let cli = Cli::parse_from(["coronetd", "--config", "x.toml", "--cores", "0-1"]);
        assert_eq!(cli.serve.to_settings(), vec![("cores.data", "0-1".to_owned())]);
        assert!(cli.command.is_none());
    }
}
