//! Takes checkpoints of all nodes that together have every acknowledged write and no ghost.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_net::ErrorCode;
use coronet_net::client::ClientError;
use coronet_net::codec::{AdminRequest, KeyspaceInfo, Request, StatsReply, TopologyReply};
use coronet_net::report::{MemberStatus, NodeStatus};
use coronet_ring::{Cycle, PlacementTable};
use futures_util::future::join_all;

use super::catalog::KeyspaceSettings;
use super::transport::{Destination, Outage, Transport};
use super::{BackupError, Result};

const MAX_ATTEMPTS: u32 = 10;
/// The pause before a retry is 1 s times the number of inconsistent attempts.
const ATTEMPT_BACKOFF: Duration = Duration::from_secs(1);
/// A tombstone is collected 4 cycles after the last one in which a replica can have its ghost.
const MAX_CYCLE_SPREAD: u64 = 3;
/// A shorter uptime could not be distinguished from a restart during the checkpoints.
const MIN_UPTIME_SECONDS: u64 = 2;

/// What a node has reported about itself.
pub struct NodeState {
    pub member: MemberStatus,
    pub status: NodeStatus,
    keyspaces: Vec<KeyspaceInfo>,
    cycle: Cycle,
    leftovers_deleted: u64,
}

/// The members of a cluster at one time.
#[derive(Default)]
pub struct Survey {
    /// The nodes whose data can be trusted.
    pub nodes: Vec<NodeState>,
    /// One sentence for each other member that may have data.
    pub missing: Vec<String>,
}

pub struct ClusterCheckpoint {
    /// The same on all nodes.
    pub name: String,
    pub survey: Survey,
}

/// The checkpoint names start with `prefix`. The caller removes them, even after an error.
pub async fn take_checkpoints(
    transport: &impl Transport,
    prefix: &str,
    max_missing: usize,
) -> Result<ClusterCheckpoint> {
    let mut unsettled_attempts = 0;
    let mut outage = Outage::default();
    let mut is_repeated = false;
    loop {
        let error = match try_checkpoints(transport, prefix, max_missing).await {
            Ok(checkpoint) => return Ok(checkpoint),
            Err(error) => error,
        };
        let can_retry = match &error {
            BackupError::Unsettled(_) => {
                unsettled_attempts += 1;
                unsettled_attempts < MAX_ATTEMPTS
            }
            // The operator learns at once of a node that is down from the start.
            BackupError::NodesMissing { .. } => {
                is_repeated && outage.admit_retry(transport, &error)
            }
            BackupError::Cluster(source) | BackupError::Request { source, .. } => {
                source.is_retryable() && outage.admit_retry(transport, &error)
            }
            _ => false,
        };
        if !can_retry {
            return Err(error);
        }
        is_repeated = true;
        transport.sleep(ATTEMPT_BACKOFF * unsettled_attempts.max(1)).await;
    }
}

async fn try_checkpoints(
    transport: &impl Transport,
    prefix: &str,
    max_missing: usize,
) -> Result<ClusterCheckpoint> {
    let members = transport.fetch_status(Destination::Contact).await?.members;
    remove_checkpoints(transport, &members, prefix).await;
    let started_at = transport.now();
    let mut before = Survey::take(transport, &members).await;
    before.excuse_unplaced_members(transport, &members).await?;
    if before.missing.len() > max_missing || before.nodes.is_empty() {
        let reasons = before.missing.join("; ");
        return Err(BackupError::NodesMissing { count: before.missing.len(), reasons });
    }
    before.check_members(&members)?;
    if before.nodes.iter().any(|node| node.status.uptime_seconds < MIN_UPTIME_SECONDS) {
        return Err(BackupError::Unsettled("a node has just started".to_owned()));
    }
    let members: Vec<_> = before.nodes.iter().map(|node| node.member.clone()).collect();
    let name = format!("{prefix}{}", transport.wall_micros());
    let creations = members.iter().map(async |member| {
        let created = send_command(transport, member, AdminRequest::Checkpoint { name: &name });
        created.await.map(drop).map_err(|source| describe_failed_checkpoint(member, source))
    });
    join_all(creations).await.into_iter().collect::<Result<()>>()?;
    let after = Survey::take(transport, &members).await;
    match before.find_disturbance(&after, transport.now() - started_at) {
        Some(reason) => Err(BackupError::Unsettled(reason)),
        None => Ok(ClusterCheckpoint { name, survey: before }),
    }
}

fn describe_failed_checkpoint(member: &MemberStatus, source: ClientError) -> BackupError {
    let address = member.address.clone();
    match source {
        ClientError::Server { code: ErrorCode::Internal, text, .. } => {
            BackupError::NoCheckpoint { address, text }
        }
        source => {
            let action = format!("cannot create a checkpoint on {address}");
            BackupError::Request { action, source }
        }
    }
}

/// Returns the addresses of the nodes on which the removal failed.
pub async fn remove_checkpoints(
    transport: &impl Transport,
    members: &[MemberStatus],
    prefix: &str,
) -> Vec<String> {
    let removals = members.iter().map(async |member| {
        // STATS detects a hung node sooner than an admin command, whose timeout is 10 minutes.
        transport.send_request(Destination::Node(member), &Request::Stats).await?;
        let listing = send_command(transport, member, AdminRequest::ListCheckpoints).await?;
        let names = listing.counters.iter().filter_map(|(name, _)| name.strip_prefix("bytes."));
        for name in names.filter(|name| name.starts_with(prefix)) {
            send_command(transport, member, AdminRequest::RemoveCheckpoint { name }).await?;
        }
        Ok::<_, ClientError>(())
    });
    let results = members.iter().zip(join_all(removals).await);
    results
        .filter(|(_, result)| result.is_err())
        .map(|(member, _)| member.address.clone())
        .collect()
}

async fn send_command(
    transport: &impl Transport,
    member: &MemberStatus,
    command: AdminRequest<'_>,
) -> std::result::Result<StatsReply, ClientError> {
    let reply = transport.send_request(Destination::Node(member), &Request::Admin(command)).await?;
    Ok(StatsReply::decode(&reply.body)?)
}

impl NodeState {
    /// `None` if the node has lost data or has damage, either of which can uncover ghosts.
    async fn fetch(transport: &impl Transport, member: &MemberStatus) -> Result<Option<Self>> {
        let node = Destination::Node(member);
        let stats = StatsReply::decode(&transport.send_request(node, &Request::Stats).await?.body)?;
        let read_counter = |name| {
            stats.get(name).ok_or_else(|| ClientError::Protocol(format!("STATS lacks {name}")))
        };
        if read_counter("node.incomplete_partitions")? > 0
            || read_counter("engine.quarantined_ranges")? > 0
        {
            return Ok(None);
        }
        Ok(Some(NodeState {
            member: member.clone(),
            // The uptime is read after the counters, so it reveals every restart that reset them.
            status: transport.fetch_status(node).await?,
            keyspaces: transport.list_keyspaces(node).await?,
            cycle: Cycle(read_counter("cluster.collection_cycle")?),
            leftovers_deleted: read_counter("node.leftovers_deleted")?,
        }))
    }
}

impl Survey {
    async fn take(transport: &impl Transport, members: &[MemberStatus]) -> Self {
        let states =
            join_all(members.iter().map(|member| NodeState::fetch(transport, member))).await;
        let newest = states.iter().flatten().flatten().map(|state| state.cycle).max();
        let mut survey = Survey::default();
        for (member, state) in members.iter().zip(states) {
            let reason = match state {
                Err(error) => format!("does not respond ({error})"),
                Ok(None) => "is damaged or being rebuilt".to_owned(),
                Ok(Some(state)) if state.status.node != member.node => {
                    format!("has the id {}, not {}", state.status.node, member.node)
                }
                Ok(Some(state)) if state.cycle.is_outdated_in(newest.unwrap_or_default()) => {
                    "is stale".to_owned()
                }
                Ok(Some(state)) => {
                    survey.nodes.push(state);
                    continue;
                }
            };
            survey.missing.push(format!("node {} {reason}", member.address));
        }
        survey
    }

    /// A node that has joined, but is in no placement, is neither replica nor fallback: the backup
    /// is complete without it. `members` are those of [`Survey::take`].
    async fn excuse_unplaced_members(
        &mut self,
        transport: &impl Transport,
        members: &[MemberStatus],
    ) -> Result<()> {
        let is_missing =
            |member: &&MemberStatus| self.nodes.iter().all(|node| node.member != **member);
        let mut missing = Vec::new();
        for (member, reason) in members.iter().filter(is_missing).zip(&self.missing) {
            if member.partitions > 0 || self.can_have_data(transport, member).await? {
                missing.push(reason.clone());
            }
        }
        self.missing = missing;
        Ok(())
    }

    /// Asks every node, because the contact may not know the newest placement.
    async fn can_have_data(
        &self,
        transport: &impl Transport,
        member: &MemberStatus,
    ) -> Result<bool> {
        for node in &self.nodes {
            let reply = transport.send_request(Destination::Node(&node.member), &Request::Topology);
            let table = TopologyReply::decode(&reply.await?.body)?.table;
            let Ok(table) = PlacementTable::decode(&table) else { return Ok(true) };
            let is_placed = table.nodes().iter().any(|placed| placed.id.to_string() == member.node);
            if is_placed || node.status.ring.moving_partitions > 0 {
                return Ok(true);
            }
        }
        Ok(self.nodes.is_empty())
    }

    /// Fails if some node knows a member that the contact has not listed.
    fn check_members(&self, listed: &[MemberStatus]) -> Result<()> {
        let mut known = self.nodes.iter().flat_map(|node| &node.status.members);
        match known.find(|known| listed.iter().all(|listed| listed.node != known.node)) {
            Some(member) => {
                Err(BackupError::Unsettled(format!("node {} joins or leaves", member.address)))
            }
            None => Ok(()),
        }
    }

    /// Why checkpoints that were taken between this survey and `after` may be inconsistent.
    fn find_disturbance(&self, after: &Survey, elapsed: Duration) -> Option<String> {
        if let Some(reason) = after.missing.first() {
            return Some(reason.clone());
        }
        let oldest = self.nodes.iter().map(|node| node.cycle).min()?;
        self.nodes.iter().zip(&after.nodes).find_map(|(before, after)| {
            let uptime = after.status.uptime_seconds;
            let reason = if uptime <= elapsed.as_secs() {
                "has restarted"
            } else if after.leftovers_deleted != before.leftovers_deleted {
                "is deleting copies that it has handed off"
            } else if after.keyspaces != before.keyspaces {
                "has changed its keyspaces"
            } else if after.cycle.0 > oldest.0.saturating_add(MAX_CYCLE_SPREAD) {
                "has collected tombstones in between"
            } else {
                return None;
            };
            Some(format!("node {} {reason}", after.member.address))
        })
    }

    /// The newest definition of each keyspace that any node knows.
    pub fn collect_keyspaces(&self) -> BTreeMap<String, KeyspaceSettings> {
        let mut known: Vec<_> = self.nodes.iter().flat_map(|node| &node.keyspaces).collect();
        known.sort_by_key(|keyspace| keyspace.version);
        let mut newest = BTreeMap::new();
        for keyspace in known {
            let settings = KeyspaceSettings(keyspace.settings.iter().cloned().collect());
            newest.insert(keyspace.name.clone(), settings);
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_survey(uptime_seconds: u64, cycle: u64, leftovers_deleted: u64) -> Survey {
        let node = NodeState {
            member: MemberStatus::default(),
            status: NodeStatus { uptime_seconds, ..NodeStatus::default() },
            keyspaces: Vec::new(),
            cycle: Cycle(cycle),
            leftovers_deleted,
        };
        Survey { nodes: vec![node], missing: Vec::new() }
    }

    #[test]
    fn restart_handoff_and_collection_disturb_the_checkpoints() {
        let compare =
            |after| build_survey(100, 5, 0).find_disturbance(&after, Duration::from_secs(9));
        assert_eq!(compare(build_survey(109, 8, 0)), None);
        assert!(compare(build_survey(9, 5, 0)).unwrap().contains("started"));
        assert!(compare(build_survey(109, 5, 1)).unwrap().contains("handed off"));
        assert!(compare(build_survey(109, 9, 0)).unwrap().contains("collected"));
    }
}
