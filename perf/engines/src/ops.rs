//! Generates the operations of a workload: one stream per client, equal for all engines.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::keys::{Random, Zipf, permute_index};
use crate::spec::{Job, Workload};

/// Offset of the keys that YCSB E inserts, so that they differ from those of YCSB D.
const YCSB_E_KEY_OFFSET: u64 = 1 << 32;
const YCSB_E_MAX_SCAN_STEPS: u64 = 100;
const NO_INSERT: u64 = u64::MAX;
const MULTI_GET_KEYS: usize = 32;

/// Keys are given by number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    Put(u64),
    Get(u64),
    MultiGet(Vec<u64>),
    /// Read, then write.
    Modify(u64),
    /// Start key and number of entries.
    Scan(u64, usize),
}

/// State that the clients of a workload share.
pub struct SharedState {
    zipf: Option<Zipf>,
    /// Next key of `FillSeq`. It is shared so that concurrent clients write the keys in order.
    next_fill_key: AtomicU64,
    next_insert: AtomicU64,
    /// For each client a lower bound of the key that it is inserting, or `NO_INSERT`.
    inserting: Vec<AtomicU64>,
}

impl SharedState {
    pub fn new(job: &Job) -> Arc<Self> {
        use Workload::{YcsbA, YcsbB, YcsbC, YcsbD, YcsbE, YcsbF};
        let is_zipf = matches!(job.workload, YcsbA | YcsbB | YcsbC | YcsbD | YcsbE | YcsbF);
        let offset = if job.workload == YcsbE { YCSB_E_KEY_OFFSET } else { 0 };
        Arc::new(SharedState {
            zipf: is_zipf.then(|| Zipf::new(job.sizes.keys)),
            next_fill_key: AtomicU64::new(0),
            next_insert: AtomicU64::new(job.sizes.keys + offset),
            inserting: (0..job.clients()).map(|_| AtomicU64::new(NO_INSERT)).collect(),
        })
    }

    /// Returns the next key for `client` to insert.
    fn reserve_insert_key(&self, client: usize) -> u64 {
        // Stored before the increment: a client that reads the new `next_insert` also reads this
        // bound.
        self.inserting[client].store(self.next_insert.load(Ordering::SeqCst), Ordering::SeqCst);
        self.next_insert.fetch_add(1, Ordering::SeqCst)
    }

    /// Returns the first key whose insert may be incomplete.
    fn find_end_of_inserted(&self) -> u64 {
        let next = self.next_insert.load(Ordering::SeqCst);
        let in_flight = self.inserting.iter().map(|number| number.load(Ordering::SeqCst));
        in_flight.fold(next, u64::min)
    }
}

pub struct Stream {
    workload: Workload,
    keys: u64,
    random: Random,
    shared: Arc<SharedState>,
    client: usize,
    /// A fill writes positions `position`, `position + step`, and so on, of the key sequence.
    position: u64,
    step: u64,
}

impl Stream {
    pub fn new(job: &Job, shared: &Arc<SharedState>, client: usize, clients: usize) -> Self {
        Stream {
            workload: job.workload.operations(),
            keys: job.sizes.keys,
            random: Random::new(0x5eed_0000 + job.workload as u64 * 1000 + client as u64),
            shared: Arc::clone(shared),
            client,
            position: client as u64,
            step: clients as u64,
        }
    }

    /// Completes the previous operation and returns the next one. Only fills end.
    pub fn next(&mut self) -> Option<Op> {
        if let Some(number) = self.shared.inserting.get(self.client) {
            number.store(NO_INSERT, Ordering::SeqCst);
        }
        if self.workload.is_fill() {
            let mut position = self.position;
            self.position += self.step;
            if self.workload == Workload::FillSeq {
                position = self.shared.next_fill_key.fetch_add(1, Ordering::SeqCst);
            }
            return (position < self.keys).then(|| match self.workload {
                Workload::FillSeq => Op::Put(position),
                Workload::FillRandom => Op::Put(permute_index(position, self.keys)),
                _ => Op::Put(self.random.draw_below(self.keys)),
            });
        }
        let keys = self.keys;
        let percent = self.random.draw_below(100);
        Some(match self.workload {
            Workload::SeekRandom => Op::Scan(self.random.draw_below(keys), 50),
            Workload::ShortScan => Op::Scan(self.random.draw_below(keys), 10),
            Workload::MultiGet32 => {
                Op::MultiGet((0..MULTI_GET_KEYS).map(|_| self.random.draw_below(keys)).collect())
            }
            Workload::YcsbA if percent < 50 => Op::Put(self.draw_zipf_key()),
            Workload::YcsbB if percent < 5 => Op::Put(self.draw_zipf_key()),
            Workload::YcsbF if percent < 50 => Op::Modify(self.draw_zipf_key()),
            Workload::YcsbA | Workload::YcsbB | Workload::YcsbC | Workload::YcsbF => {
                Op::Get(self.draw_zipf_key())
            }
            Workload::YcsbD | Workload::YcsbE if percent < 5 => {
                Op::Put(self.shared.reserve_insert_key(self.client))
            }
            Workload::YcsbD => Op::Get(self.draw_recent_key()),
            Workload::YcsbE => Op::Scan(
                self.draw_zipf_key(),
                1 + self.random.draw_below(YCSB_E_MAX_SCAN_STEPS) as usize,
            ),
            _ => Op::Get(self.random.draw_below(keys)),
        })
    }

    /// Draws a Zipf-distributed key; frequent keys are not adjacent.
    fn draw_zipf_key(&mut self) -> u64 {
        permute_index(self.draw_rank(), self.keys)
    }

    /// Draws a key; the newest are the most frequent.
    fn draw_recent_key(&mut self) -> u64 {
        let newest = self.shared.find_end_of_inserted() - 1;
        newest - self.draw_rank().min(newest)
    }

    fn draw_rank(&mut self) -> u64 {
        match &self.shared.zipf {
            Some(zipf) => zipf.draw_rank(&mut self.random),
            None => self.random.draw_below(self.keys),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Sizes, Subject};

    fn build_job(workload: Workload) -> Job {
        let sizes = Sizes { keys: 1 << 10, ..Sizes::new(100, true) };
        Job { subject: Subject::Fjall, workload, sizes, dir: ".".into(), cpu: 0 }
    }

    #[test]
    fn clients_of_a_fill_write_each_key_once() {
        for workload in [Workload::FillSeq, Workload::FillRandom] {
            let job = build_job(workload);
            let shared = SharedState::new(&job);
            let mut streams: Vec<_> =
                (0..7).map(|client| Stream::new(&job, &shared, client, 7)).collect();
            let mut written = Vec::new();
            loop {
                let before = written.len();
                for op in streams.iter_mut().filter_map(Stream::next) {
                    let Op::Put(key) = op else { panic!("{op:?} in a fill") };
                    written.push(key);
                }
                if written.len() == before {
                    break;
                }
            }
            let in_order = written.is_sorted();
            assert_eq!(in_order, workload == Workload::FillSeq, "{workload:?}");
            written.sort_unstable();
            assert!(written.into_iter().eq(0..1 << 10), "{workload:?}");
        }
    }

    #[test]
    fn keys_being_inserted_are_not_read() {
        let job = build_job(Workload::YcsbD);
        let shared = SharedState::new(&job);
        let mut slow = Stream::new(&job, &shared, 0, 8);
        let pending = loop {
            if let Some(Op::Put(key)) = slow.next() {
                break key;
            }
        };
        let mut other = Stream::new(&job, &shared, 1, 8);
        let mut inserted = 0;
        for _ in 0..5_000 {
            match other.next() {
                Some(Op::Put(key)) => inserted = inserted.max(key),
                Some(Op::Get(key)) => assert!(key < pending, "{key} is not there yet"),
                op => panic!("{op:?} in YCSB D"),
            }
        }
        assert!(inserted > pending + 100);
        slow.next();
        let newest = (0..5_000).filter_map(|_| match other.next() {
            Some(Op::Get(key)) => Some(key),
            _ => None,
        });
        assert!(newest.max() > Some(pending));
    }

    #[test]
    fn workloads_have_the_given_share_of_writes() {
        for (workload, writes) in [
            (Workload::YcsbA, 50),
            (Workload::YcsbB, 5),
            (Workload::YcsbC, 0),
            (Workload::YcsbD, 5),
        ] {
            let job = build_job(workload);
            let mut stream = Stream::new(&job, &SharedState::new(&job), 0, 1);
            let ops = (0..20_000).filter_map(|_| stream.next());
            let share = ops.filter(|op| matches!(op, Op::Put(_))).count() / 200;
            assert!(share.abs_diff(writes) <= 1, "{workload:?}: {share} % writes");
        }
    }
}
