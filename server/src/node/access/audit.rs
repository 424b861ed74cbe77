//! Lines of the audit log. They have no values, passwords or whole keys, and text of clients is escaped.

use std::net::SocketAddr;

use coronet_net::codec::{
    AdminRequest, CheckpointAction, ClusterRequest, KeyspaceAction, Request, TraceAction,
};
use coronet_ring::topology::log::RefoundRequest;
use coronet_ring::topology::{ClusterVersion, Command};
use coronet_text::{KeyExcerpt, KeyMask};

/// Refusals logged per second, so that a flood neither fills the disk nor displaces other lines.
const MAX_REFUSALS_PER_SECOND: u64 = 20;
const MAX_DETAIL_BYTES: usize = 1024;

/// Limits the rate of lines about refusals.
#[derive(Debug, Default)]
pub struct RefusalLog {
    /// Unix time at which `refusals` began to count.
    second: u64,
    refusals: u64,
}

impl RefusalLog {
    /// Counts a refusal; false if it must not be logged.
    pub fn admit_line(&mut self) -> bool {
        self.refusals += 1;
        self.refusals <= MAX_REFUSALS_PER_SECOND
    }

    /// Returns a line if refusals were omitted from the log. Must run at least once per second.
    pub fn advance_time(&mut self, unix_seconds: u64) -> Option<String> {
        if unix_seconds == self.second {
            return None;
        }
        let omitted = self.refusals.saturating_sub(MAX_REFUSALS_PER_SECOND);
        *self = RefusalLog { second: unix_seconds, refusals: 0 };
        (omitted > 0).then(|| format!("audit: time={unix_seconds} event=omitted count={omitted}"))
    }
}

pub fn format_audit_line(
    unix_seconds: u64,
    event: &str,
    address: Option<SocketAddr>,
    user: &str,
    detail: &str,
) -> String {
    let from = address.map_or_else(|| "unknown".to_owned(), |address| address.to_string());
    let detail = &detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)];
    format!("audit: time={unix_seconds} event={event} from={from} user={user:?} detail={detail:?}")
}

/// Whether a request is logged although it is permitted.
pub fn is_audited(request: &Request<'_>) -> bool {
    match request {
        Request::Admin(request) => !matches!(
            request,
            AdminRequest::Compact { starts: false, .. } | AdminRequest::FindMasked { .. }
        ),
        Request::Checkpoint(request) => {
            matches!(request.action, CheckpointAction::List { .. })
        }
        Request::Cluster(request) => matches!(request, ClusterRequest::Change(_)),
        Request::Keyspace(request) => request.action != KeyspaceAction::List,
        Request::Trace(request) => request.action == TraceAction::Start,
        Request::Get { .. }
        | Request::Put(_)
        | Request::Delete(_)
        | Request::Restore(_)
        | Request::Mutate(_)
        | Request::MultiGet(_)
        | Request::List(_)
        | Request::Watch(_)
        | Request::Hello(_)
        | Request::Ping(_)
        | Request::Route { .. }
        | Request::Topology
        | Request::Stats
        | Request::Report(_) => false,
    }
}

pub fn describe_request(mask: KeyMask<'_>, request: &Request<'_>) -> String {
    let (op, keyspace) = (request.op(), mask.keyspace);
    let describe_key = |key: &[u8]| {
        format!("{op} {} in keyspace {keyspace}", KeyExcerpt::of(key).format_name(mask, false))
    };
    match request {
        // The value may be a secret.
        Request::Admin(AdminRequest::Set { name, .. }) => format!("{op} Set {name}"),
        Request::Admin(AdminRequest::FindMasked { keyspace, .. }) => {
            format!("{op} FindMasked in keyspace {keyspace}")
        }
        Request::Checkpoint(request) => format!("{op} {} of {}", request.name, request.core),
        Request::Admin(admin) => format!("{op} {admin:?}"),
        Request::Cluster(ClusterRequest::Change(command)) => match Command::decode(command) {
            Some(Command::Begin { target, lost, counts }) => {
                let nodes = target.nodes();
                format!(
                    "{op} Begin {:?}, lost {lost:?}, N {counts:?}, nodes {nodes:?}",
                    target.epoch()
                )
            }
            Some(command) => format!("{op} {command:?}"),
            None if RefoundRequest::decode(command).is_some() => format!("{op} refound the log"),
            None => match ClusterVersion::decode_request(command) {
                Some(version) => format!("{op} raise to version {version}"),
                None => format!("{op} with a malformed change"),
            },
        },
        Request::Keyspace(request) => {
            let settings = request.settings.iter().map(|(name, value)| format!(" {name}={value}"));
            format!("{op} {:?} {}{}", request.action, request.name, settings.collect::<String>())
        }
        Request::List(list) => describe_key(list.prefix),
        Request::Watch(watch) => describe_key(watch.prefix),
        _ => request.key().map_or_else(|| op.to_string(), describe_key),
    }
}
