use super::*;
use crate::bytes::Reader;
use crate::keyspace::ReplicaCounts;
use crate::placement::create_table;
use crate::topology::{ClusterVersion, Command, StaleStep, VersionRaise};
use crate::{Cycle, Epoch, NodeId, PlacedNode, PlacementTable, Topology};

const FIRST: ClusterVersion = ClusterVersion::FIRST;
const OLDEST: ClusterVersion = ClusterVersion::OLDEST;
/// Of the next release.
const NEWEST: ClusterVersion = ClusterVersion(ClusterVersion::NEWEST.0 + 1);

fn build_release() -> Release {
    Release { supported: NEWEST, ..Release::this() }
}

fn announce_previous_release() -> Announcement {
    Upgrade::new(NodeId(2), Release::this(), Some(OLDEST)).own().clone()
}

fn build_table(epoch: u64, nodes: u128) -> PlacementTable {
    let nodes = (1..=nodes).map(|id| PlacedNode { id: NodeId(id), rack: "a".into(), weight: 1 });
    create_table(Epoch(epoch), 16, 2, nodes.collect()).unwrap()
}

fn announce(stored: Option<ClusterVersion>) -> Announcement {
    Upgrade::new(NodeId(2), build_release(), stored).own().clone()
}

/// Node 1 of two.
fn start_node(stored: Option<ClusterVersion>) -> (Upgrade, Topology) {
    let mut topology = Topology::bootstrap(build_table(1, 2));
    topology.adopt_cluster_version(OLDEST);
    (Upgrade::new(NodeId(1), build_release(), stored), topology)
}

#[test]
fn unknown_old_or_unreachable_node_keeps_a_raise_from_beginning() {
    let (mut node, topology) = start_node(Some(OLDEST));
    let unreachable = Err((NodeId(2), RaiseError::Unreachable));
    assert_eq!(node.begin_raise(NEWEST, &topology, |_| true), unreachable);
    node.on_announcement(NodeId(2), announce(Some(OLDEST)));
    assert_eq!(node.begin_raise(NEWEST, &topology, |id| id.0 != 2), unreachable);
    node.on_announcement(NodeId(3), announce_previous_release());
    let old = Err((NodeId(3), RaiseError::Unsupported(Release::this())));
    assert_eq!(node.begin_raise(NEWEST, &topology, |_| true), old);
    assert_eq!(node.target(), OLDEST);
    // Node 3 has no data.
    assert_eq!(node.begin_raise(NEWEST, &topology, |id| id.0 != 3), Ok(()));
    assert_eq!((node.target(), node.own().pledged), (NEWEST, OLDEST));
}

#[test]
fn raise_waits_for_the_durable_pledge_of_every_node() {
    let (mut node, topology) = start_node(Some(OLDEST));
    node.on_announcement(NodeId(2), announce(Some(NEWEST)));
    assert_eq!((node.target(), node.find_raise(&topology)), (NEWEST, None));
    node.on_stored(NEWEST);
    let raised = topology.apply_raise(node.find_raise(&topology).unwrap());
    assert_eq!((raised.cluster_version(), node.find_raise(&raised)), (NEWEST, None));
    node.on_announcement(NodeId(2), announce(Some(OLDEST)));
    assert_eq!(node.find_raise(&topology), None);
    node.retain_nodes(|_| false);
    assert_eq!(node.find_raise(&topology), None);
}

#[test]
fn older_cluster_is_raised_to_the_oldest_version_without_its_other_nodes() {
    let mark = Command::Stale { node: NodeId(2), step: StaleStep::MarkAbsent(Cycle(1)) };
    let topology = Topology::bootstrap(build_table(1, 2)).apply(&mark).unwrap();
    let mut node = Upgrade::new(NodeId(1), build_release(), Some(FIRST));
    node.follow_topology(&topology);
    assert_eq!((node.version(), node.target(), node.own().current), (OLDEST, OLDEST, FIRST));
    let raised = topology.apply_raise(node.find_raise(&topology).unwrap());
    assert_eq!((raised.cluster_version(), node.find_raise(&raised)), (OLDEST, None));
}

#[test]
fn raise_is_void_once_a_further_node_gets_data() {
    let (mut node, topology) = start_node(Some(NEWEST));
    node.on_announcement(NodeId(2), announce(Some(NEWEST)));
    let raise = node.find_raise(&topology).unwrap();
    let target = build_table(2, 3);
    let begin = Command::Begin { target, lost: [].into(), counts: ReplicaCounts::new() };
    assert_eq!(topology.apply(&begin).unwrap().apply_raise(raise).cluster_version(), OLDEST);
}

#[test]
fn only_a_cluster_of_new_nodes_pledges_by_itself() {
    for (own, other, target) in [
        (None, announce(None), NEWEST),
        (None, announce(Some(OLDEST)), OLDEST),
        (None, announce_previous_release(), OLDEST),
        (Some(OLDEST), announce(None), OLDEST),
    ] {
        let (mut node, topology) = start_node(own);
        node.follow_topology(&topology);
        node.on_announcement(NodeId(2), other);
        node.follow_topology(&topology);
        assert_eq!(node.target(), target);
        assert_eq!(node.expects_first_raise(&topology), target == NEWEST);
    }
}

#[test]
fn announcement_has_fixed_bytes() {
    let release = Release { name: "9.8".to_owned(), supported: ClusterVersion(4), oldest: FIRST };
    let pledged = ClusterVersion(3);
    let announcement = Announcement { release, pledged, current: FIRST, is_new: true };
    let mut bytes = Vec::new();
    announcement.write(&mut bytes);
    assert_eq!(bytes, b"\x04\x03\x01\x01\x03\x009.8");
    let read = |len| Announcement::read(&mut Reader::new(&bytes[..len]));
    assert_eq!(read(bytes.len()), Some(announcement));
    assert!((0..bytes.len()).all(|len| read(len).is_none()));
}

#[test]
fn request_entry_and_raised_topology_have_fixed_bytes() {
    let to = ClusterVersion(2);
    assert_eq!(
        (to.encode_request(), ClusterVersion::decode_request(&[32, 2])),
        ([32, 2], Some(to))
    );
    let raise = VersionRaise { to, placed_since: 1 };
    let entry = [33, 2, 1, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!((raise.encode(), VersionRaise::decode(&entry)), (entry.to_vec(), Some(raise)));
    assert_eq!((Command::decode(&[32, 2]), Command::decode(&entry)), (None, None));

    let first = Topology::bootstrap(build_table(1, 2));
    let raised = first.apply_raise(raise);
    let (mut before, mut after) = (Vec::new(), Vec::new());
    first.encode(&mut before);
    raised.encode(&mut after);
    // One extension of a type that the relays and tools of earlier releases skip.
    let expected = [&before[..before.len() - 8], &[1, 1, 1, 0, 0, 0, 2]].concat();
    assert_eq!(after[..after.len() - 8], expected);
    assert_eq!(Topology::decode(&after), Ok(raised));
}
