use super::*;
use crate::NodeId;
use crate::bytes::Reader;

const SECOND: u64 = 1_000_000;
const START: u64 = 1_700_000_000 * SECOND;
const HOUR: i64 = 3600;

/// All offsets are seconds ahead of the true time.
struct World<const N: usize> {
    now: u64,
    offsets: [i64; N],
    /// Microseconds for which each monotonic clock has stood still.
    suspended: [u64; N],
    cut_off: Option<usize>,
    nodes: [ClusterClock; N],
}

fn start_node(offset: i64) -> ClusterClock {
    ClusterClock::new(TimeBase::new(START.saturating_add_signed(offset * 1_000_000), 0))
}

impl<const N: usize> World<N> {
    fn start(offsets: [i64; N]) -> Self {
        let nodes = offsets.map(start_node);
        let mut world = World { now: 0, offsets, suspended: [0; N], cut_off: None, nodes };
        world.run(1);
        world
    }

    /// Returns the offsets of the cluster times.
    fn run(&mut self, seconds: u64) -> [i64; N] {
        for _ in 0..seconds {
            self.now += SECOND;
            (0..N).chain(0..N).for_each(|at| self.update_node(at));
        }
        std::array::from_fn(|at| {
            let right = TimeBase::new(START + self.suspended[at], 0);
            self.nodes[at].time().offset_from(right) / 1_000_000
        })
    }

    fn update_node(&mut self, at: usize) {
        let now = self.now - self.suspended[at];
        let wall = (START + self.now).saturating_add_signed(self.offsets[at] * 1_000_000);
        self.nodes[at].record_own_clock(wall, now..=now);
        let is_linked = |to| to != at && self.cut_off.is_none_or(|node| node != at && node != to);
        self.nodes[at].retain_peers(|node| is_linked(node.0 as usize));
        self.nodes[at].choose_time(N, now);
        for to in (0..N).filter(|to| is_linked(*to)) {
            let response = self.nodes[to].build_response(now, self.now - self.suspended[to]);
            self.nodes[at].on_response(NodeId(to as u128), response, now);
            self.nodes[at].choose_time(N, now);
        }
    }

    fn restart(&mut self, at: usize, offset: i64) {
        self.offsets[at] = offset;
        self.nodes[at] = start_node(offset);
    }
}

#[test]
fn minority_that_starts_with_wrong_clocks_uses_the_time_of_the_majority() {
    let mut world = World::start([HOUR, -HOUR, 0, 0, 0]);
    assert_eq!(world.run(0), [0; 5]);
    assert_eq!(world.nodes[0].own_offset(), HOUR * 1_000_000);
    assert_eq!(world.nodes[0].peer_offset(NodeId(1)), Some(-HOUR * 1_000_000));
    world.offsets = [0; 5];
    assert_eq!(world.run(1), [0; 5]);
    assert_eq!([0, 1].map(|id| world.nodes[2].peer_offset(NodeId(id))), [Some(0); 2]);
}

#[test]
fn clocks_without_a_majority_do_not_move_the_time() {
    let mut world = World::start([0; 3]);
    for offsets in [[HOUR, 0, 0], [HOUR, 2 * HOUR, 0], [-HOUR, -2 * HOUR, -3 * HOUR]] {
        world.offsets = offsets;
        assert_eq!(world.run(100), [0; 3]);
    }
}

#[test]
fn one_of_two_nodes_does_not_move_the_time_by_a_step_or_a_restart() {
    for offset in [HOUR, -HOUR] {
        let mut world = World::start([0; 2]);
        world.offsets[0] = offset;
        assert_eq!(world.run(100), [0; 2]);
        world.restart(0, offset);
        assert_eq!(world.run(1), [0; 2]);
        world.restart(1, 0);
        assert_eq!(world.run(100), [0; 2]);
    }
}

#[test]
fn two_nodes_that_start_apart_use_the_earlier_clock_until_they_agree() {
    let mut world = World::start([0, -HOUR]);
    assert_eq!(world.run(100), [-HOUR; 2]);
    assert!(!world.nodes.iter().any(ClusterClock::is_confirmed));
    world.offsets = [0; 2];
    assert_eq!(world.run(1), [0; 2]);
    assert!(world.nodes.iter().all(ClusterClock::is_confirmed));
}

#[test]
fn cut_off_node_keeps_its_time_and_after_a_restart_does_not_spread_its_clock() {
    let mut world = World::start([0; 3]);
    world.cut_off = Some(0);
    world.offsets[0] = HOUR;
    assert_eq!(world.run(100), [0; 3]);
    world.restart(0, HOUR);
    assert_eq!(world.run(100), [HOUR, 0, 0]);
    assert!(!world.nodes[0].is_confirmed());
    world.cut_off = Some(2);
    assert_eq!(world.run(1), [0; 3]);
}

#[test]
fn all_nodes_follow_a_lasting_step_of_the_majority_together() {
    for offset in [HOUR, -HOUR] {
        let mut world = World::start([offset; 3]);
        world.offsets = [0, 0, offset];
        assert_eq!(world.run(30), [offset; 3]);
        world.restart(0, 0);
        assert_eq!(world.run(30), [offset; 3]);
        assert_eq!(world.run(1), [0; 3]);
    }
}

#[test]
fn single_node_follows_only_a_step_that_lasts() {
    let mut world = World::start([0]);
    for offset in [HOUR, 0, HOUR, -HOUR] {
        world.offsets = [offset];
        assert_eq!(world.run(59), [0]);
    }
    assert_eq!(world.run(2), [-HOUR]);
}

#[test]
fn suspended_node_catches_up_whether_or_not_its_wall_clock_ran_on() {
    for offset in [0, -HOUR] {
        let mut world = World::start([0; 2]);
        world.now += 3600 * SECOND;
        world.suspended[1] = 3600 * SECOND;
        world.offsets[1] = offset;
        assert_eq!(world.run(1), [0; 2]);
    }
}

#[test]
fn delay_in_either_direction_does_not_move_an_estimate() {
    let (mut node, peer) = (start_node(0), start_node(5));
    for (sent, read, arrived) in [(1, 1, 1), (2, 2, 40), (50, 90, 90), (200, 91, 92)] {
        let response = peer.build_response(sent * SECOND, read * SECOND);
        node.on_response(NodeId(1), response, arrived * SECOND);
        assert_eq!(node.peer_offset(NodeId(1)), Some(5_000_000));
    }
}

#[test]
fn own_step_is_noticed_at_the_next_reading_but_a_pause_is_none() {
    let mut node = start_node(0);
    node.record_own_clock(START + 9 * SECOND, 0..=9 * SECOND);
    assert!(!node.take_change());
    node.record_own_clock(START, 10 * SECOND..=10 * SECOND);
    assert_eq!([node.take_change(), node.take_change()], [true, false]);
    assert_eq!(node.own_offset(), -10_000_000);
}

#[test]
fn messages_have_fixed_bytes() {
    let response = ClockResponse { sent_at: 3, clock: 4, time: 5, is_confirmed: true };
    for (message, bytes) in [
        (ClockMessage::Query { sent_at: 3, is_mutual: true }, &b"\0\x03\0\0\0\0\0\0\0\x01"[..]),
        (
            ClockMessage::Response(response),
            b"\x01\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01",
        ),
    ] {
        let mut written = Vec::new();
        message.write(&mut written);
        assert_eq!(written, bytes);
        let read = |len| ClockMessage::read(&mut Reader::new(&bytes[..len]));
        assert_eq!(read(bytes.len()), Some(message));
        assert!((0..bytes.len()).all(|len| read(len).is_none()));
    }
}

#[test]
fn slow_response_after_a_corrected_step_does_not_move_the_time() {
    for step in [HOUR, -HOUR] {
        let mut world = World::start([0; 3]);
        world.offsets = [0, step, 2 * step];
        world.run(1);
        let (before, now) = (world.nodes[0].time(), world.now);
        world.nodes[1].record_own_clock(START + now, now..=now);
        let response = world.nodes[1].build_response(now, now + SECOND / 4);
        world.nodes[0].on_response(NodeId(1), response, now + SECOND / 2);
        world.nodes[0].choose_time(3, now + SECOND / 2);
        assert_eq!(world.nodes[0].time(), before);
    }
}
