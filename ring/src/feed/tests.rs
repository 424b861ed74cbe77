//! Consumers of scripted logs: one log per node, three nodes, N = 3.

use super::position::{FeedCluster, FeedOrigin, FeedPosition, PositionError};
use super::repeats::RepeatFilter;
use crate::causality::update::Change;
use crate::coordinate::Effect;
use crate::coordinate::feed::{FeedCoordinator, FeedRequest};
use crate::coordinate::outcome::{FeedPage, RequestOutcome};
use crate::rpc::feed_log::{ChunkEnd, LogChunk, LogEntry, LogId, LogOffset, LogStart};
use crate::rpc::{Call, CoordinationError, Reply};
use crate::test_objects::write_object;
use crate::{Actor, Cycle, Dot, Hlc, NodeId, ObjectRef};

/// An object that covers those with lower times.
fn build_object(time: u64) -> Vec<u8> {
    let change = Change { value: Some(b"value"), ..Change::default().with_replace(true) };
    write_object(None, &change, Dot::new(Actor(1), time), Hlc(time))
}

/// Reads up to `limit` entries. Each time has a key of its own.
fn read_log(times: &[u64], start: LogStart, limit: usize) -> LogChunk {
    let first = match start {
        LogStart::Head => times.len(),
        LogStart::Oldest => 0,
        LogStart::At(offset) => offset.index as usize,
    };
    let next = times.len().min(first + limit);
    let offset = |index| LogOffset { index: index as u64, stamp: 0 };
    let entries = (first..next).map(|at| LogEntry {
        offset: offset(at),
        key: times[at].to_be_bytes().to_vec(),
        object: build_object(times[at]),
    });
    let end = match times[first..next].iter().max() {
        Some(newest) if next < times.len() => ChunkEnd::Limit { newest: Hlc(*newest) },
        _ => ChunkEnd::Head,
    };
    LogChunk { entries: entries.collect(), next: offset(next), end, other_logs: Vec::new() }
}

struct Scenario {
    /// The times of the entries, by node; `None` for a node that does not respond.
    logs: Vec<Option<Vec<u64>>>,
    request: FeedRequest,
}

impl Scenario {
    fn new() -> Self {
        let nodes = (0..3).map(NodeId).collect();
        let cluster = FeedCluster { nodes, replicas: 3, ..FeedCluster::default() };
        let request = FeedRequest { cluster, max_bytes: 200, ..FeedRequest::default() };
        Scenario { logs: vec![Some(Vec::new()); 6], request }
    }

    fn read_page(&mut self) -> Result<FeedPage, CoordinationError> {
        let mut effects = Vec::new();
        let mut feed = FeedCoordinator::start(self.request.clone(), 0, &mut effects);
        loop {
            match effects.pop() {
                Some(Effect::Send { to, request: Call::ReadFeed(read) }) => {
                    let Some(times) = &self.logs[to.0 as usize] else { continue };
                    let chunk = Box::new(read_log(times, read.start, 3 + to.0 as usize));
                    let log = LogId { node: to, partition: read.log };
                    feed.on_response(log, Reply::FeedChunk(chunk), 0, &mut effects);
                }
                Some(Effect::Reply(RequestOutcome::Changes(page))) => {
                    let encoded = page.position.encode(7);
                    self.request.position = FeedPosition::decode(&encoded, 7, 1).unwrap();
                    return Ok(*page);
                }
                Some(Effect::Reply(RequestOutcome::Failed(error))) => return Err(error),
                Some(_) => {}
                None => feed.tick(feed.next_tick().unwrap(), &mut effects),
            }
        }
    }

    /// Returns the times of the changes.
    fn catch_up(&mut self) -> Result<Vec<u64>, CoordinationError> {
        let mut times = Vec::new();
        loop {
            let page = self.read_page()?;
            let objects = page.changes.iter().map(|entry| ObjectRef::decode(&entry.object));
            times.extend(objects.map(|object| object.unwrap().latest_hlc().0));
            if page.is_caught_up {
                return Ok(times);
            }
        }
    }
}

#[test]
fn backlog_of_equal_logs_arrives_once_and_in_order() {
    let times: Vec<u64> = (1..40).collect();
    for max_bytes in [1, 200, 1 << 20] {
        let mut scenario = Scenario::new();
        scenario.request.max_bytes = max_bytes;
        scenario.request.position = FeedPosition::new(FeedOrigin::Oldest);
        scenario.logs.fill(Some(times.clone()));
        assert_eq!(scenario.catch_up().unwrap(), times);
    }
}

#[test]
fn jump_of_a_clock_loses_nothing_and_preserves_the_order_of_each_log() {
    let mut scenario = Scenario::new();
    scenario.catch_up().unwrap();
    let logs = [vec![10, 9000, 11, 12, 1, 13], vec![20, 2, 21, 22, 23, 8000, 24], vec![3]];
    scenario.logs = logs.iter().cloned().map(Some).collect();
    let times = scenario.catch_up().unwrap();
    for log in logs {
        assert!(times.iter().filter(|time| log.contains(time)).eq(&log), "{times:?}");
    }
}

#[test]
fn empty_log_that_missed_the_start_joins_and_later_retains_its_offset() {
    let mut scenario = Scenario::new();
    scenario.logs[..2].fill(None);
    assert_eq!(scenario.catch_up(), Err(CoordinationError::FeedUnavailable { missing_nodes: 2 }));
    scenario.logs[0] = Some(vec![1]);
    assert_eq!(scenario.read_page().unwrap().missing_nodes, 1);
    for (log, expected) in [(Some(vec![]), vec![]), (None, vec![]), (Some(vec![2]), vec![2])] {
        scenario.logs[1] = log;
        assert_eq!(scenario.catch_up(), Ok(expected));
    }
}

#[test]
fn position_is_too_old_after_two_nodes_have_left_and_tombstones_were_collected() {
    for (left, cycles, is_valid) in [(1, 100, true), (2, 4, false), (3, 3, true), (3, 4, false)] {
        let mut scenario = Scenario::new();
        scenario.catch_up().unwrap();
        scenario.logs[3] = Some(vec![5]);
        let cluster = &mut scenario.request.cluster;
        cluster.nodes = (1..4).map(NodeId).collect();
        // The position has seen only one of the nodes that have left.
        cluster.topology.departures = left;
        cluster.horizon.cycle = Cycle(cycles);
        let expected = if is_valid { Ok(vec![5]) } else { Err(CoordinationError::PositionTooOld) };
        assert_eq!(scenario.catch_up(), expected);
    }
}

#[test]
fn position_is_too_old_after_two_nodes_have_left_a_cluster_with_imports() {
    let mut scenario = Scenario::new();
    scenario.request.cluster.can_have_imports = true;
    scenario.catch_up().unwrap();
    scenario.request.cluster.topology.departures = 1;
    assert!(scenario.read_page().is_ok());
    scenario.catch_up().unwrap();
    scenario.request.cluster.topology.departures = 3;
    assert_eq!(scenario.read_page(), Err(CoordinationError::PositionTooOld));
}

#[test]
fn consumer_is_not_caught_up_while_the_last_old_log_is_missing() {
    let mut scenario = Scenario::new();
    scenario.catch_up().unwrap();
    scenario.logs[0] = None;
    scenario.request.cluster.topology.departures = 2;
    assert!(!scenario.read_page().unwrap().is_caught_up);
    scenario.request.cluster.horizon.cycle = Cycle(100);
    scenario.request.cluster.topology.departures = 3;
    assert_eq!(scenario.read_page(), Err(CoordinationError::PositionTooOld));
}

#[test]
fn position_is_too_old_if_the_last_old_log_may_be_a_recent_copy() {
    for is_read_between_departures in [false, true] {
        let mut scenario = Scenario::new();
        scenario.catch_up().unwrap();
        // Nodes 0 to 2 have logged a write. Node 0 is back on its empty log; the others are down.
        scenario.logs[1..3].fill(None);
        scenario.request.cluster.horizon.cycle = Cycle(100);
        scenario.request.cluster.nodes = [0, 2, 3].map(NodeId).into();
        scenario.request.cluster.topology.departures = 1;
        if is_read_between_departures {
            assert_eq!(scenario.read_page().unwrap().missing_nodes, 1);
        }
        scenario.request.cluster.nodes = [0, 3, 4].map(NodeId).into();
        scenario.request.cluster.topology.departures = 2;
        assert_eq!(scenario.read_page(), Err(CoordinationError::PositionTooOld));
    }
}

#[test]
fn write_that_only_a_late_log_has_is_reported_or_ends_the_watch() {
    for (origin, expected) in [
        (FeedOrigin::Now, Err(CoordinationError::PositionTooOld)),
        (FeedOrigin::Oldest, Ok(vec![1])),
    ] {
        let mut scenario = Scenario::new();
        scenario.request.position = FeedPosition::new(origin);
        scenario.logs[0] = None;
        scenario.catch_up().unwrap();
        scenario.logs[0] = Some(vec![1]);
        assert_eq!(scenario.catch_up(), expected);
    }
}

#[test]
fn log_that_starts_late_counts_as_lost() {
    let mut scenario = Scenario::new();
    scenario.logs[0] = None;
    scenario.catch_up().unwrap();
    scenario.logs[0] = Some(Vec::new());
    scenario.request.cluster.horizon.cycle = Cycle(100);
    scenario.request.cluster.topology.departures = 1;
    assert_eq!(scenario.read_page(), Err(CoordinationError::PositionTooOld));
}

#[test]
fn coordinator_with_an_older_topology_retains_the_offsets_of_new_nodes() {
    let mut scenario = Scenario::new();
    scenario.request.cluster.topology.version = 2;
    let position = scenario.read_page().unwrap().position;
    scenario.request.cluster.topology.version = 1;
    scenario.request.cluster.nodes.pop_last();
    let page = scenario.read_page().unwrap();
    assert_eq!(page.missing_nodes, 1);
    assert_eq!(page.position, position);
}

#[test]
fn damaged_or_foreign_position_is_refused() {
    let bytes = Scenario::new().read_page().unwrap().position.encode(7);
    assert_eq!(FeedPosition::decode(&bytes, 8, 1), Err(PositionError));
    assert_eq!(FeedPosition::decode(&bytes, 7, 0), Err(PositionError));
    assert!((0..bytes.len()).all(|len| FeedPosition::decode(&bytes[..len], 7, 1).is_err()));
}

#[test]
fn object_repeats_only_after_an_older_one() {
    let mut filter = RepeatFilter::default();
    let mut times = vec![1, 3, 1, 3, 2, 3, 2, 3];
    times.retain(|time| filter.admit_change(b"key", &build_object(*time)));
    assert_eq!(times, [1, 3, 2, 3]);
}
