//! The reads before a write: probes and lookups.

use coronet_ring::causality::repetition::Repetition;

use super::*;

struct Run {
    put: PutCoordinator,
    effects: Vec<Effect>,
}

impl Run {
    fn start_write(kind: WriteKind, is_responsive: bool) -> Run {
        let mut request = build_put_request(b"v", QuorumSize::Quorum, QuorumMode::Strict);
        request.write.kind = kind;
        request.options.apply_timeout = 100;
        let (replicas, mut effects) = (build_replica_set(3, 0), Vec::new());
        let put = PutCoordinator::start_with_probe(
            request,
            &replicas,
            |_| is_responsive,
            0,
            &mut effects,
        );
        Run { put, effects }
    }

    /// A repeated write, whose lookup node 1 has answered.
    fn start_lookup(quorum: QuorumSize) -> Run {
        let mut request = build_put_request(b"v", quorum, QuorumMode::Strict);
        request.repetition = Some(Repetition::Retry);
        let (put, effects) = start_put(request, &build_replica_set(3, 0));
        let mut run = Run { put, effects };
        assert_eq!(run.respond(1, Reply::Copy(None)), ["read 1", "read 2", "read 3"]);
        run
    }

    fn take(&mut self) -> Vec<String> {
        let described = self.effects.drain(..).filter_map(|effect| match effect {
            Effect::Send { to, request } => Some(match request {
                Call::Read { .. } => format!("read {}", to.0),
                Call::Apply { write, .. } => format!("{:?} {}", write.kind, to.0),
                _ => format!("merge {}", to.0),
            }),
            Effect::Reply(RequestOutcome::Failed(error)) => Some(format!("{error:?}")),
            Effect::Reply(RequestOutcome::Written { acks, .. }) => {
                Some(format!("written to {}", acks.acknowledgments))
            }
            _ => None,
        });
        described.collect()
    }

    fn respond(&mut self, node: u128, response: Reply) -> Vec<String> {
        self.put.on_response(NodeId(node), response, 1, &mut self.effects);
        self.take()
    }

    fn fail(&mut self, node: u128) -> Vec<String> {
        self.put.on_failed(NodeId(node), 1, &mut self.effects);
        self.take()
    }

    fn tick(&mut self) -> Vec<String> {
        self.put.tick(self.put.next_tick().unwrap(), &mut self.effects);
        self.take()
    }
}

#[test]
fn only_a_mutation_for_a_quiet_node_needs_a_probe() {
    assert_eq!(Run::start_write(WriteKind::Mutation, false).take(), ["read 1"]);
    assert_eq!(Run::start_write(WriteKind::Mutation, true).take(), ["Mutation 1"]);
    assert_eq!(Run::start_write(WriteKind::Plain, false).take(), ["Plain 1"]);
}

#[test]
fn mutation_avoids_a_silent_replica_and_is_no_retry() {
    let digest = || Reply::Digest(hash_object(&encode_object(1)));
    let mut run = Run::start_write(WriteKind::Mutation, false);
    assert_eq!(run.tick(), ["read 1", "read 2"]);
    assert_eq!(run.respond(2, digest()), ["Mutation 2"]);
    assert_eq!(run.respond(2, build_applied(true)), ["merge 1", "merge 3"]);
    assert!(run.respond(1, digest()).is_empty());
    assert_eq!(run.respond(3, Reply::Stored), ["written to 2"]);
}

#[test]
fn mutation_waits_for_any_replica_if_all_are_silent() {
    let mut run = Run::start_write(WriteKind::Mutation, false);
    assert_eq!([run.tick(), run.tick(), run.tick()].concat(), ["read 1", "read 2", "read 3"]);
    assert_eq!(run.put.next_tick(), Some(DEADLINE));
    assert_eq!(run.respond(3, Reply::Copy(None)), ["Mutation 3"]);
}

#[test]
fn refused_mutation_goes_to_no_silent_replica() {
    let refusal = |error| Reply::Refused(error);
    let mut run = Run::start_write(WriteKind::Mutation, true);
    assert_eq!(run.respond(1, refusal(ReplicaError::Incomplete)), ["Mutation 1", "read 2"]);
    assert_eq!(run.tick(), ["read 3"]);
    assert_eq!(run.respond(3, Reply::Copy(None)), ["Mutation 3"]);
    assert!(run.respond(3, refusal(ReplicaError::Incomplete)).is_empty());
    assert_eq!(run.tick(), ["Mutation 1"]);
    assert_eq!(run.respond(1, refusal(ReplicaError::Changed)), ["Refused(Changed)"]);

    let mut run = Run::start_write(WriteKind::Mutation, true);
    assert_eq!(run.respond(1, refusal(ReplicaError::DiskFull)), ["Mutation 1", "read 2"]);
}

#[test]
fn mutation_whose_probes_fail_is_not_in_doubt() {
    let mut run = Run::start_write(WriteKind::Mutation, false);
    assert_eq!(run.fail(1), ["read 1", "read 2"]);
    assert_eq!(run.fail(2), ["Unavailable { alive: 1, required: 2 }"]);
}

#[test]
fn replica_that_refuses_a_lookup_does_not_count_toward_the_quorum() {
    for (error, reply) in [
        (ReplicaError::Busy, "Refused(Busy)"),
        (ReplicaError::Incomplete, "Unavailable { alive: 1, required: 2 }"),
    ] {
        let mut run = Run::start_lookup(QuorumSize::Quorum);
        run.respond(2, Reply::Refused(error));
        assert_eq!(run.fail(3), [reply]);

        let mut run = Run::start_lookup(QuorumSize::AVAILABLE);
        run.respond(2, Reply::Refused(error));
        assert_eq!(run.fail(3), ["Plain 1"]);
        assert_eq!(run.respond(1, build_applied(true)), ["written to 1"]);
    }
}

#[test]
fn incomplete_replica_counts_if_all_others_were_read() {
    let mut run = Run::start_lookup(QuorumSize::Count(3));
    run.respond(2, Reply::Refused(ReplicaError::Incomplete));
    assert_eq!(run.respond(3, Reply::Copy(None)), ["Plain 1"]);
}

#[test]
fn lookup_sends_no_read_beside_a_pending_probe() {
    let mut run = Run::start_write(WriteKind::Mutation, false);
    run.tick();
    run.respond(2, Reply::Copy(None));
    let refusal = Reply::Refused(ReplicaError::MissingBase);
    assert_eq!(run.respond(2, refusal), ["read 2", "read 3"]);
    assert!(run.respond(1, Reply::Digest(hash_object(&encode_object(1)))).is_empty());
    assert!(run.respond(2, Reply::Copy(None)).is_empty());
    assert_eq!(run.respond(3, Reply::Copy(None)), ["Mutation 1"]);
}

#[test]
fn late_refusal_of_a_lookup_does_not_repeat_a_write_without_a_token() {
    let refusal = || Reply::Refused(ReplicaError::Incomplete);
    let start = || {
        let mut run = Run::start_write(WriteKind::Plain, true);
        assert_eq!(run.respond(1, Reply::NeedsCopies), ["Plain 1", "read 1", "read 2", "read 3"]);
        assert!(run.respond(2, Reply::Copy(None)).is_empty());
        assert_eq!(run.respond(3, Reply::Copy(None)), ["Plain 2"]);
        assert_eq!(run.respond(2, refusal()), ["Plain 3"]);
        assert_eq!(run.respond(3, refusal()), ["Plain 1"]);
        assert!(run.respond(1, refusal()).is_empty(), "node 1 may still apply the write");
        run
    };
    assert_eq!(start().respond(1, build_applied(true)), ["merge 2", "merge 3"]);
    for response in [Reply::Copy(None), refusal()] {
        assert_eq!(start().respond(1, response), ["Plain 1"], "the last resort");
    }
}
