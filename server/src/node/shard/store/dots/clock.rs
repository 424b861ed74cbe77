//! The hybrid clock of a data core, and how the core follows the cluster time.

use std::time::Duration;

use coronet_lsm::Engine;
use coronet_lsm::env::Nanos;
use coronet_ring::causality::superseded::RETRY_HORIZON_MICROS;
use coronet_ring::causality::token_clock::{ClockId, TokenClock};
use coronet_ring::time::TimeBase;
use coronet_ring::{Actor, Hlc, HybridClock};

use crate::node::message::ClusterTime;
use crate::node::{NodeEnv, to_micros};

/// How long expired values stay on disk after a start while no majority confirms the time. Without
/// a limit, the disk of a node that stays alone would fill.
pub(in crate::node::shard::store) const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(600);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

pub(super) struct ShardClock {
    hybrid: HybridClock,
    next_warning: Nanos,
    id: ClockId,
    /// The cluster time has had this base since the start, its last step, or the last new link.
    steady: (TimeBase, Nanos),
}

impl ShardClock {
    pub(super) fn new(wall_micros: u64, now: Nanos, owner: Actor) -> Self {
        let id = ClockId::new(wall_micros, owner);
        let steady = (TimeBase::new(wall_micros, to_micros(now)), now);
        ShardClock { hybrid: HybridClock::default(), next_warning: Nanos(0), id, steady }
    }

    pub(super) fn read(&mut self, wall_micros: u64, now: Nanos) -> TokenClock {
        self.record_base(TimeBase::new(wall_micros, to_micros(now)), now);
        let is_unsteady = now.since(self.steady.1) <= Duration::from_micros(RETRY_HORIZON_MICROS);
        TokenClock::new(wall_micros, self.id.read(to_micros(now)), is_unsteady)
    }

    fn record_base(&mut self, base: TimeBase, now: Nanos) {
        if !base.is_near(self.steady.0) {
            self.steady = (base, now);
        }
    }

    #[inline]
    pub(super) fn tick(&mut self, wall_micros: u64) -> Hlc {
        self.hybrid.tick(wall_micros)
    }

    /// An object from the future is stored all the same, because its write may be acknowledged.
    #[inline]
    pub(super) fn observe(
        &mut self,
        env: &impl NodeEnv,
        stamp: Hlc,
        wall_micros: impl FnOnce() -> u64,
    ) {
        if self.hybrid.has_passed(stamp) {
            return;
        }
        let wall_micros = wall_micros();
        if self.hybrid.observe(stamp, wall_micros).is_err() {
            self.warn_of_future(env, stamp.micros().saturating_sub(wall_micros) / 1_000_000);
        }
    }

    #[cold]
    fn warn_of_future(&mut self, env: &impl NodeEnv, seconds: u64) {
        if env.now() >= self.next_warning {
            self.next_warning = env.now().after(WARNING_INTERVAL);
            env.log(&format!(
                "received a write with a timestamp {seconds} s ahead of the cluster time; it is \
                 stored, and counts as newer than concurrent writes; a clock is or was ahead: run \
                 `coronet status` in every region"
            ));
        }
    }

    pub(super) fn adopt_time<E: NodeEnv>(
        &mut self,
        engine: &Engine<E>,
        time: ClusterTime,
        now: Nanos,
    ) {
        // The timestamps of a key still rise, because a write exceeds those of the stored object.
        if !time.base.is_near(TimeBase::new(engine.wall_micros_at(now), to_micros(now))) {
            self.hybrid = HybridClock::default();
        }
        self.record_base(time.base, now);
        self.steady.1 = self.steady.1.max(time.linked_at);
        engine.set_wall_micros(now, time.base.read(to_micros(now)));
        if time.is_confirmed {
            engine.keep_expired_for(Duration::ZERO);
        }
    }
}
