//! Asks the nodes before a run whether they can serve it, and records what a reader has to know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_net::{ErrorCode, Quorum};
use coronet_ring::KeyspaceId;
use serde::{Deserialize, Serialize};

use super::generator::Setup;
use super::phase::Plan;
use super::worker::{Job, Protocol};
use super::workload::Mix;
use crate::common::describe_hardware;
use crate::common::login::Login;

/// A node that is slower is measured without these questions.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The settings that bear on speed. They have no addresses, paths or secrets.
const REPORTED_SETTINGS: [&str; 5] =
    ["cores.", "memory.", "partitions", "write.", "cluster.quorum_mode"];

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Environment {
    /// The start of the command, in UTC.
    pub date: String,
    /// Of the generator.
    pub machine: String,
    /// Of the generator.
    pub version: String,
    /// The releases of the nodes, each with the number of nodes that run it.
    pub node_versions: BTreeMap<String, usize>,
    /// Of the node that was asked first; empty if the user may not read them.
    pub node_settings: BTreeMap<String, String>,
    pub keyspace_settings: BTreeMap<String, String>,
    /// The options of the writes.
    pub writes: Option<String>,
}

impl Environment {
    /// Fails if the nodes would refuse every request of a plan.
    pub fn inspect(job: &Job, plans: &[Plan]) -> Result<Environment, ClientError> {
        let mut environment = Environment {
            date: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            machine: describe_hardware(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Environment::default()
        };
        let Protocol::Coronet(settings) = &job.protocol else { return Ok(environment) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let Ok(runtime) = runtime else {
            return Ok(environment);
        };
        environment.writes = Some(format!("{:?}", settings.durability).to_lowercase());
        let ask = async {
            let connected = Login::current().client_builder().connect(job.addr.as_str()).await;
            let Ok(client) = connected else { return Ok(()) };
            let client = client.keyspace(&settings.keyspace);
            check_requests(&client, &job.setup, plans).await?;
            environment.describe_nodes(&client, &settings.keyspace).await;
            Ok::<_, ClientError>(())
        };
        runtime
            .block_on(async { tokio::time::timeout(QUESTION_TIMEOUT, ask).await })
            .unwrap_or(Ok(()))?;
        Ok(environment)
    }

    async fn describe_nodes(&mut self, client: &Client, keyspace: &str) {
        for node in client.versions().await.unwrap_or_default().nodes {
            *self.node_versions.entry(node.release).or_default() += 1;
        }
        for setting in client.settings().await.unwrap_or_default() {
            if REPORTED_SETTINGS.iter().any(|start| setting.name.starts_with(start)) {
                self.node_settings.extend(setting.value.map(|value| (setting.name, value)));
            }
        }
        let definitions = client.keyspaces().await.unwrap_or_default().into_iter();
        self.keyspace_settings
            .extend(definitions.filter(|it| it.name == keyspace).flat_map(|it| it.settings));
        let trees = client.keyspace_storage().await.unwrap_or_default().into_iter();
        let policies = trees.filter(|it| it.name == keyspace).map(|it| it.compaction);
        self.keyspace_settings.extend(policies.map(|policy| ("compaction".to_owned(), policy)));
    }

    /// Names and values, for a table.
    pub fn list_facts(&self) -> Vec<(&'static str, String)> {
        let join = |settings: &BTreeMap<String, String>| {
            let pairs: Vec<_> =
                settings.iter().map(|(name, value)| format!("{name} = {value}")).collect();
            pairs.join(", ")
        };
        let nodes =
            self.node_versions.iter().map(|(version, count)| format!("{count} x {version}"));
        let mut facts = vec![
            ("Date", self.date.clone()),
            ("Generator", format!("coronet {} on {}", self.version, self.machine)),
            ("Nodes", nodes.collect::<Vec<_>>().join(", ")),
            ("Node settings", join(&self.node_settings)),
            ("Keyspace", join(&self.keyspace_settings)),
            ("Writes", self.writes.clone().unwrap_or_default()),
        ];
        facts.retain(|(_, value)| !value.is_empty());
        facts
    }
}

/// R and W have the same range, so reads can try both. Other errors may pass, and count in the run.
async fn check_requests(client: &Client, setup: &Setup, plans: &[Plan]) -> Result<(), ClientError> {
    let Mix { read, scan, read_modify_write, .. } = setup.workload.mix;
    let used = [read + scan + read_modify_write > 0, read + scan < 100];
    let quorums =
        plans.iter().flat_map(|plan| [plan.quorums.r, plan.quorums.w].into_iter().zip(used));
    let quorums = quorums.filter_map(|(quorum, is_used)| is_used.then_some(quorum));
    let key = &setup.prefix;
    let can_fail = |quorum: &u8| *quorum != 0 || client.keyspace_id() != KeyspaceId::DEFAULT;
    for quorum in BTreeSet::from_iter(quorums.filter(can_fail)) {
        let options = RequestOptions::new().r(Quorum(quorum));
        if let Err(error) = client.get_with(format!("{key}0").as_bytes(), &options).await
            && matches!(error.code(), Some(ErrorCode::UnknownKeyspace | ErrorCode::InvalidArgument))
        {
            return Err(error);
        }
    }
    Ok(())
}
