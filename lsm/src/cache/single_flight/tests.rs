use super::*;
use crate::{Error, TableUid};
use futures_util::FutureExt;

const KEY: BlockKey = BlockKey { uid: TableUid(1), offset: 8192 };

fn join_as_leader(loads: &SingleFlight) -> LoadLeader<'_> {
    match loads.join(KEY) {
        LoadRole::Leader(leader) => leader,
        LoadRole::Follower(_) => panic!("the block has a leader"),
    }
}

fn join_as_follower(loads: &SingleFlight) -> Rc<PendingLoad> {
    match loads.join(KEY) {
        LoadRole::Leader(_) => panic!("the block has no leader"),
        LoadRole::Follower(load) => load,
    }
}

#[test]
fn followers_get_the_block_of_the_leader() {
    let loads = SingleFlight::default();
    let leader = join_as_leader(&loads);
    let follower = join_as_follower(&loads);
    let mut follower = Box::pin(follower.wait());
    let other = join_as_follower(&loads);
    let mut other = Box::pin(other.wait());
    assert!(follower.as_mut().now_or_never().is_none());
    assert!(other.as_mut().now_or_never().is_none());
    leader.finish(Err(Error::Closed));
    for waited in [follower.now_or_never(), other.now_or_never()] {
        assert!(matches!(waited, Some(Some(Err(Error::Closed)))));
    }
    join_as_leader(&loads);
}

#[test]
fn follower_takes_over_when_the_leader_is_dropped() {
    let loads = SingleFlight::default();
    let leader = join_as_leader(&loads);
    let follower = join_as_follower(&loads);
    let mut follower = Box::pin(follower.wait());
    assert!(follower.as_mut().now_or_never().is_none());
    drop(leader);
    assert!(matches!(follower.now_or_never(), Some(None)));
    let leader = join_as_leader(&loads);
    let other_key = BlockKey { offset: 0, ..KEY };
    assert!(matches!(loads.join(other_key), LoadRole::Leader(_)), "another block is another load");
    join_as_follower(&loads);
    drop(leader);
}

#[test]
fn follower_is_woken_once() {
    let loads = SingleFlight::default();
    let leader = join_as_leader(&loads);
    let follower = join_as_follower(&loads);
    let (waker, woken) = build_counting_waker();
    let mut waits = Box::pin(follower.wait());
    let mut cx = std::task::Context::from_waker(&waker);
    // Repeated polls register one waker.
    for _ in 0..3 {
        assert!(waits.as_mut().poll_unpin(&mut cx).is_pending());
    }
    leader.finish(Err(Error::Closed));
    assert_eq!(woken.0.load(std::sync::atomic::Ordering::Relaxed), 1);
    assert!(waits.as_mut().poll_unpin(&mut cx).is_ready());
}

#[derive(Default)]
struct WakeCounter(std::sync::atomic::AtomicUsize);

impl std::task::Wake for WakeCounter {
    fn wake(self: std::sync::Arc<Self>) {
        self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }
}

fn build_counting_waker() -> (Waker, std::sync::Arc<WakeCounter>) {
    let woken = std::sync::Arc::<WakeCounter>::default();
    (Waker::from(woken.clone()), woken)
}
