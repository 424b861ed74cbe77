//! Reads and listings of simulated clients, with the checks of each reply.

use std::collections::BTreeSet;
use std::rc::Rc;

use coronet_lsm::env::{Env, Nanos};
use coronet_net::{Consistency, Quorum};

use super::{ClientState, Clients, HeldContext, KEY_PREFIX};
use crate::Client;
use crate::cluster::availability::{Ending, MajorityRequest};
use crate::cluster::history::{KeyStyle, ReadResult, format_key, parse_write_id};
use crate::cluster::requests::{self, GetRequest, GetResult, RESPONSE_TIMEOUT, with_timeout};
use crate::cluster::world::PARTITIONS;
use crate::cluster::{describe, reply_checks};

impl Clients {
    fn draw_read_options(&self, key: &[u8]) -> (Quorum, Consistency) {
        let history = self.history.borrow();
        if history.style(key) == KeyStyle::Register {
            let monotonic = history.has_monotonic_reads;
            return (
                Quorum::MAJORITY,
                Consistency { monotonic, ..requests::build_strict_consistency() },
            );
        }
        let lww = history.is_last_write_requested(key);
        let mode = self.draw_mode();
        let monotonic = self.draw_below(8) == 0;
        (self.draw_quorum(), Consistency { mode, monotonic, lww, ..Consistency::default() })
    }

    pub(super) async fn read_key(
        &self,
        client: &Client,
        state: &mut ClientState,
        key: &[u8],
    ) -> Option<(HeldContext, Vec<Vec<u8>>)> {
        let since = self.env.now();
        let (r, consistency) = self.draw_read_options(key);
        let mode = consistency.mode;
        let monotonic = consistency.monotonic;
        let keyspace = self.history.borrow().rules(key).keyspace;
        let read = GetRequest { keyspace, key, r, consistency };
        let found = requests::get(&self.env, client, &read).await;
        self.check_read_availability(client, &read, since, &found);
        self.record_operation(state, since, || {
            let outcome = match &found {
                Ok(found) => {
                    let ids = Vec::from_iter(found.values.iter().map(|it| parse_write_id(it)));
                    format!("{ids:?} from {}", found.responses)
                }
                Err(ending) => format!("{ending:?}"),
            };
            let r = describe::format_quorum(r);
            format!("read {} with R={r} {mode:?}: {outcome}", format_key(key))
        });
        let GetResult { values, context, responses, is_sloppy, is_hedged } = found.ok()?;
        let mut history = self.history.borrow_mut();
        let reply = reply_checks::QuorumReply {
            operation: "read",
            quorum: r,
            mode,
            nodes: responses,
            is_sloppy,
        };
        reply_checks::check_quorum(&mut history, key, &reply);
        let ids = history.identify_writes(key, &values);
        let replicas = history.replicas;
        // With N - R + 1 copies, a second read of the same quorum overlaps one of them.
        let overlap = (replicas + 1).saturating_sub(reply_checks::resolve_quorum(r, replicas));
        let copies = if monotonic && !is_sloppy && !history.is_resizing { overlap } else { 1 };
        let by = client.node_id();
        let until = self.env.now();
        let result = ReadResult { since, responses, is_sloppy, copies, by, is_hedged, until, ids };
        history.check_read(key, &result);
        history.check_session(&mut state.session, key, &result);
        let ids = result.ids;
        let seen = ids.iter().flat_map(|id| history.collect_causal_past(*id)).collect();
        Some((HeldContext { bytes: context, seen, is_sloppy }, values))
    }

    fn check_read_availability(
        &self,
        client: &Client,
        read: &GetRequest<'_>,
        since: Nanos,
        found: &Result<GetResult, Ending>,
    ) {
        let mut history = self.history.borrow_mut();
        let replicas = history.replicas;
        let r = reply_checks::resolve_quorum(read.r, replicas);
        // A monotonic read stores its result on enough replicas to overlap a later read.
        let copies = if read.consistency.monotonic { replicas + 1 - r.min(replicas) } else { 1 };
        if r.max(copies) <= replicas / 2 + 1 {
            let request = MajorityRequest { what: "read", coordinator: client.host(), since };
            let ending = found.as_ref().err().copied().unwrap_or(Ending::Success);
            history.check_availability(&request, ending, self.env.now());
        }
    }

    /// Checks the dots in one replica's copy.
    pub(super) async fn probe_replica(&self, key: &[u8]) {
        let network = {
            let directory = self.directory.borrow();
            let at = self.draw_index(directory.len());
            directory.get(at).and_then(Option::as_ref).map(Rc::clone)
        };
        let Some(network) = network else { return };
        let keyspace = self.history.borrow().rules(key).keyspace;
        let probe = network.fetch_copy(PARTITIONS, keyspace, key);
        let copy = with_timeout(&self.env, RESPONSE_TIMEOUT, probe).await;
        if let Some(Some(Some(copy))) = copy {
            self.history.borrow_mut().check_dots(key, &copy);
        }
    }

    /// A listing of the key's keyspace may return only known keys, each at most once.
    pub(super) async fn check_listing(&self, client: &Client, key: &[u8]) {
        let keyspace = self.history.borrow().rules(key).keyspace;
        if let Some(keys) = requests::list_keys(&self.env, client, keyspace, KEY_PREFIX).await {
            let distinct: BTreeSet<_> = keys.iter().collect();
            let mut history = self.history.borrow_mut();
            if distinct.len() != keys.len() {
                history.report_violation(KEY_PREFIX, "listing: a key is returned twice");
            }
            for key in distinct {
                if !history.has_key(key) {
                    history.report_violation(key, "listing: the key was never written");
                }
            }
        }
    }
}
