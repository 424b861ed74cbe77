//! Reads of a part, on a node without a copy.

use coronet_ring::causality::object::hash_head;

use super::*;

const SELECTION: &[u8] = b"selection";

struct Read {
    get: GetCoordinator,
    effects: Vec<Effect>,
    budgets: Budgets,
}

impl Read {
    fn start(request: GetRequest, replicas: &ReplicaSet) -> Read {
        let mut effects = Vec::new();
        let get = GetCoordinator::start(request, replicas, SELECTION, &mut effects);
        Read { get, effects, budgets: build_budgets(5) }
    }

    fn start_strict() -> Read {
        let request = build_get_request(QuorumSize::Quorum, QuorumMode::Strict);
        let mut read = Read::start(request, &build_replica_set(3, 0));
        assert_eq!(read.effects.split_off(0), [ask(1, SELECTION), ask(2, b"")]);
        read
    }

    fn respond(&mut self, from: u128, reply: Reply) -> Vec<Effect> {
        self.get.on_response(NodeId(from), reply, 1, &mut self.budgets, &mut self.effects);
        self.effects.split_off(0)
    }
}

fn build_copy(counter: u64) -> Vec<u8> {
    encode_sized_object(counter, 2000)
}

fn build_excerpt(counter: u64) -> Reply {
    Reply::Excerpt { head: hash_head(Some(&build_copy(counter))), excerpt: vec![counter as u8] }
}

fn build_digest(counter: u64) -> Reply {
    Reply::Digest(hash_head(Some(&build_copy(counter))))
}

fn ask(node: u128, selection: &[u8]) -> Effect {
    Effect::Send { to: NodeId(node), request: Call::ReadPart { selection: selection.to_vec() } }
}

fn fetch(node: u128) -> Effect {
    Effect::Send { to: NodeId(node), request: Call::Read { max_inline_bytes: u32::MAX } }
}

fn is_excerpt(effect: &Effect) -> bool {
    matches!(effect, Effect::Reply(RequestOutcome::Excerpt { excerpt, acks })
        if *excerpt == [1] && acks.acknowledgments == 2)
}

#[test]
fn equal_heads_answer_with_the_excerpt_in_either_order() {
    let responses = [(1, build_excerpt(1)), (2, build_digest(1))];
    for [first, second] in [[0, 1], [1, 0]].map(|order| order.map(|at| responses[at].clone())) {
        let mut read = Read::start_strict();
        assert_eq!(read.respond(first.0, first.1), []);
        let effects = read.respond(second.0, second.1);
        assert!(is_excerpt(&effects[0]) && effects[1..] == [Effect::Done], "{effects:?}");
    }
}

#[test]
fn different_heads_are_merged_and_repaired_with_whole_copies() {
    let mut read = Read::start_strict();
    read.respond(1, build_excerpt(1));
    assert_eq!(read.respond(2, build_digest(2)), [fetch(1), fetch(2)]);
    read.respond(1, Reply::Copy(Some(build_copy(1))));
    let effects = read.respond(2, Reply::Copy(Some(build_copy(2))));
    assert!(matches!(&effects[0], Effect::Reply(RequestOutcome::Read { object, .. })
        if *object == Some(build_copy(2))));
    assert_eq!(effects[1], Effect::Repair { to: NodeId(1), object: build_copy(2) });
}

#[test]
#[cfg(debug_assertions)]
fn seeded_bug_takes_the_excerpt_of_an_older_copy() {
    let _watch = coronet_probe::Watch::start(Some(coronet_probe::Bug::ExcerptIgnoresHead));
    let mut read = Read::start_strict();
    read.respond(1, build_excerpt(1));
    assert!(is_excerpt(&read.respond(2, build_digest(2))[0]));
}

#[test]
fn replica_without_a_copy_is_a_difference() {
    let mut read = Read::start_strict();
    read.respond(1, build_excerpt(1));
    assert_eq!(read.respond(2, Reply::Copy(None)), [fetch(1)]);
}

#[test]
fn copy_that_cannot_be_cut_is_confirmed_by_its_head() {
    let mut read = Read::start_strict();
    read.respond(2, build_digest(1));
    let effects = read.respond(1, Reply::Copy(Some(build_copy(1))));
    assert!(matches!(effects[..], [Effect::Reply(RequestOutcome::Read { .. }), Effect::Done]));
}

#[test]
fn hedge_asks_for_the_excerpt_and_a_late_response_fetches_nothing() {
    let mut read = Read::start_strict();
    read.respond(2, build_digest(1));
    read.get.tick(read.get.next_tick().unwrap(), &mut read.budgets, &mut read.effects);
    assert_eq!(read.effects.split_off(0), [ask(3, SELECTION)]);
    assert!(matches!(&read.respond(3, build_excerpt(1))[..], [reply] if is_excerpt(reply)));
    assert_eq!(read.respond(1, build_excerpt(1)), [Effect::Done]);
}

#[test]
fn empty_fallback_of_an_unreachable_replica_is_no_difference() {
    let mut replicas = build_replica_set(3, 1);
    replicas.replicas[2].alive = false;
    let request = build_get_request(QuorumSize::Quorum, QuorumMode::Sloppy);
    let mut read = Read::start(request, &replicas);
    assert_eq!(read.effects.split_off(0), [ask(1, SELECTION), ask(2, b""), ask(4, b"")]);
    assert_eq!(read.respond(4, Reply::Copy(None)), []);
    assert_eq!(read.respond(2, build_digest(1)), []);
    assert!(is_excerpt(&read.respond(1, build_excerpt(1))[0]));
}
