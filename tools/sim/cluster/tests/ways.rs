//! Each kind of write has the same effect, reply and counters on each of its ways.

use coronet_net::codec::{DeleteBody, GetReply, MutateReply, PutBody, PutReply, Request};
use coronet_net::{Mutation, Quorum, RequestFlags, RequestHeader, Status};
use coronet_ring::{Expiry, KeyspaceId, PartitionMap, Replication, Subpartition};
use coronet_sim_cluster::cluster::world::PARTITIONS;

use crate::hot_keys::start;
use crate::script::{START_TIME, Script};

const COUNTERS: [&str; 6] =
    ["puts", "deletes", "mutations", "blind_writes", "siblings_left", "retries_deduplicated"];
const FAR_FUTURE: Expiry = Expiry(1 << 44);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    OnlyCopy,
    FastPath,
    /// The node is a replica, but the value is too large for the fast path.
    Issuer,
    /// The node is no replica.
    Coordinator,
    Backlog,
    Round,
    /// The only replica takes all steps of the round at once.
    LoneRound,
}

impl Way {
    fn choose_value_bytes(self) -> usize {
        match self {
            Way::Issuer => 20 << 10,
            Way::Backlog => 40 << 10,
            _ => 3,
        }
    }

    fn count_replicas(self) -> u8 {
        match self {
            Way::OnlyCopy | Way::LoneRound => 1,
            Way::Coordinator => 2,
            Way::FastPath | Way::Issuer | Way::Backlog | Way::Round => 3,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    BlindPut,
    PutWithContext,
    PutWithOldContext,
    ExpiringPut,
    RetriedPut,
    BlindDelete,
    DeleteWithContext,
    DeleteWithOldContext,
    Increment,
    IncrementOfText,
    Touch,
}

/// What a client and an operator can see after a write.
#[derive(Debug, PartialEq)]
struct Observation {
    status: Status,
    result: Option<i64>,
    /// Each value without its padding, and whether it expires.
    values: Vec<(Vec<u8>, bool)>,
    /// The number of values after a further write with the context of the reply.
    next_values: Option<usize>,
    counters: [u64; COUNTERS.len()],
}

struct Run {
    script: Script,
    way: Way,
    last_key: u32,
}

impl Run {
    fn start(way: Way) -> Self {
        let mut script = start(&format!("N={}", way.count_replicas()), None);
        if matches!(way, Way::Round | Way::LoneRound) {
            script.alter_default_keyspace(&[("linearizable", "yes")]);
        }
        Run { script, way, last_key: 0 }
    }

    /// A new key, of which host 0 is a replica unless the way needs another node.
    fn choose_key(&mut self) -> Vec<u8> {
        let (topology, node) = (self.script.fetch_topology(0), self.script.find_node(0));
        let n = self.way.count_replicas();
        let map = PartitionMap::new(PARTITIONS, 1).unwrap();
        loop {
            self.last_key += 1;
            let key = format!("key{}", self.last_key).into_bytes();
            let leaf = Subpartition::of_key(map.partition_of(&key), &key);
            let replicas =
                topology.serving_replicas(leaf, Replication::new(KeyspaceId::DEFAULT, n));
            if replicas.contains(&node) != (self.way == Way::Coordinator) {
                return key;
            }
        }
    }

    /// Returns the context.
    fn put(&self, key: &[u8], context: &[u8], value: &[u8]) -> Vec<u8> {
        let put = Request::Put(PutBody { key, context, value });
        let header = RequestHeader { w: Quorum::ALL, ..RequestHeader::new(put.op(), 0) };
        PutReply::decode(&self.script.expect_ok(0, &put, &header)).unwrap().context.to_vec()
    }

    fn read_values(&self, key: &[u8]) -> Vec<(Vec<u8>, bool)> {
        let reply = self.script.get(0, key, Quorum::ALL);
        let found = GetReply::decode(&reply.body).unwrap();
        let values =
            found.iter().map(|it| (it.value.trim_ascii_end().to_vec(), it.expiry == FAR_FUTURE));
        let mut values: Vec<_> = values.collect();
        values.sort();
        values
    }

    fn read_counters(&self) -> [u64; COUNTERS.len()] {
        COUNTERS.map(|name| self.script.sum_counter(&format!("node.{name}")))
    }

    fn observe(&mut self, kind: Kind) -> Observation {
        let key = &self.choose_key();
        let (mut old, mut current) = (Vec::new(), Vec::new());
        if !matches!(kind, Kind::Increment) {
            old = self.put(key, &[], b"first");
            current = self.put(key, &old, b"second");
        }
        let mut value = b"new".to_vec();
        value.resize(self.way.choose_value_bytes(), b' ');
        let (value, increment) = (&value[..], &Mutation::increment(5).encode());
        let request = match kind {
            Kind::BlindPut | Kind::ExpiringPut => {
                Request::Put(PutBody { key, context: &[], value })
            }
            Kind::PutWithContext | Kind::RetriedPut => {
                Request::Put(PutBody { key, context: &current, value })
            }
            Kind::PutWithOldContext => Request::Put(PutBody { key, context: &old, value }),
            Kind::BlindDelete => Request::Delete(DeleteBody { key, context: &[] }),
            Kind::DeleteWithContext => Request::Delete(DeleteBody { key, context: &current }),
            Kind::DeleteWithOldContext => Request::Delete(DeleteBody { key, context: &old }),
            Kind::Increment | Kind::IncrementOfText => {
                Request::Mutate(PutBody { key, context: &[], value: increment })
            }
            Kind::Touch => Request::Put(PutBody { key, context: &current, value: &[] }),
        };
        let mut header = RequestHeader { w: Quorum::ALL, ..RequestHeader::new(request.op(), 0) };
        header.expiry = matches!(kind, Kind::ExpiringPut | Kind::Touch).then_some(FAR_FUTURE);
        header.flags.set(RequestFlags::TOUCH, matches!(kind, Kind::Touch));
        let token = Some(&[7; 16]);
        let before = self.read_counters();
        if matches!(kind, Kind::RetriedPut) {
            self.script.call_with_token(0, &request, &header, token);
            header.flags.set(RequestFlags::RETRY, true);
        }
        let reply = self.script.call_with_token(0, &request, &header, token);
        self.script.world.run_for(START_TIME / 10);
        let after = self.read_counters();
        let (status, values) = (reply.header.status, self.read_values(key));
        let has_number = matches!(kind, Kind::Increment | Kind::IncrementOfText | Kind::Touch);
        let is_written = status == Status::Ok;
        Observation {
            status,
            result: (is_written && has_number)
                .then(|| MutateReply::decode(&reply.body).unwrap().result),
            values,
            next_values: (is_written && !has_number).then(|| {
                self.put(key, PutReply::decode(&reply.body).unwrap().context, b"next");
                self.read_values(key).len()
            }),
            counters: std::array::from_fn(|at| after[at] - before[at]),
        }
    }
}

#[test]
fn each_kind_of_write_has_one_result_on_all_ways() {
    use Kind::*;
    let kinds = [
        BlindPut,
        PutWithContext,
        PutWithOldContext,
        ExpiringPut,
        RetriedPut,
        BlindDelete,
        DeleteWithContext,
        DeleteWithOldContext,
        Increment,
        IncrementOfText,
        Touch,
    ];
    let observe = |way| {
        let mut run = Run::start(way);
        kinds.map(|kind| run.observe(kind))
    };
    let expected = observe(Way::OnlyCopy);
    assert_eq!(expected[2].values, [(b"new".to_vec(), false), (b"second".to_vec(), false)]);
    assert_eq!(expected[2].counters, [1, 0, 0, 0, 1, 0]);
    assert_eq!(expected[4].counters, [2, 0, 0, 0, 0, 1]);
    assert_eq!(expected[8].result, Some(5));
    assert_eq!(expected[10].values, [(b"second".to_vec(), true)]);
    let mut differences = Vec::new();
    for way in
        [Way::FastPath, Way::Issuer, Way::Coordinator, Way::Backlog, Way::Round, Way::LoneRound]
    {
        for ((kind, expected), got) in kinds.iter().zip(&expected).zip(observe(way)) {
            if got != *expected {
                differences.push(format!("{kind:?} by {way:?}: {got:?} instead of {expected:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
