//! A consumer of the feed, and the checks of what it receives.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{ChangedKey, Request, WatchBody, WatchPage};
use coronet_net::{ErrorCode, Status};
use coronet_ring::ObjectRef;
use coronet_ring::feed::repeats::RepeatFilter;

use super::{DELETION_STEP, FeedRun, PREFIX, Phase, RETRY_PAUSE, format_key};

/// Long enough for a second poll.
const WATCH_WAIT_MILLIS: u16 = 80;

pub(super) struct Consumer {
    run: Rc<FeedRun>,
    position: Vec<u8>,
    repeats: RepeatFilter,
    /// The steps of each key, in the order of their arrival.
    received: BTreeMap<Vec<u8>, Vec<u8>>,
}

fn build_request(position: &[u8]) -> Request<'_> {
    let prefix = PREFIX.as_bytes();
    Request::Watch(WatchBody {
        wait_ms: WATCH_WAIT_MILLIS,
        prefix,
        position,
        ..WatchBody::default()
    })
}

/// Returns the position at which a new watch starts; `None` unless all nodes serve the feed.
pub(super) async fn fetch_first_position(run: &FeedRun) -> Option<Vec<u8>> {
    let body = run.fetch_body(&build_request(&[])).await?;
    let page = WatchPage::decode(&body).ok()?;
    (page.missing_nodes == 0).then(|| page.position.to_vec())
}

impl Consumer {
    pub(super) fn new(run: Rc<FeedRun>, position: Vec<u8>) -> Self {
        Consumer { run, position, repeats: RepeatFilter::default(), received: BTreeMap::new() }
    }

    pub(super) async fn follow_feed(mut self, max_pause: Duration) {
        let run = Rc::clone(&self.run);
        loop {
            let end = run.env.now().after(run.draw_pause(max_pause));
            run.env.sleep(run.draw_pause(RETRY_PAUSE)).await;
            while run.env.now() < end && run.phase.get() != Phase::Checking {
                run.env
                    .sleep(run.pace.stretch_pause(run.env.now(), RETRY_PAUSE, RETRY_PAUSE))
                    .await;
            }
            if self.read_page().await.is_break() {
                return run.running_consumers.update(|count| count - 1);
            }
        }
    }

    async fn read_page(&mut self) -> ControlFlow<()> {
        let is_last = self.run.phase.get() == Phase::Checking;
        let expected = self.run.steps.borrow().clone();
        let acknowledged = self.run.acknowledged.borrow().len();
        let Some(reply) = self.run.call_any_node(&build_request(&self.position)).await else {
            return ControlFlow::Continue(());
        };
        match reply.header.status {
            Status::Error(ErrorCode::PositionTooOld) if self.run.can_lose_logs => {
                return ControlFlow::Break(());
            }
            // A node that has lost power or its disk learns of the feed again.
            Status::Error(code) if code.is_retryable() || code == ErrorCode::NoFeed => {
                return ControlFlow::Continue(());
            }
            Status::Error(code) => return self.fail_check(b"", &format!("refused: {code}")),
            _ => {}
        }
        let Ok(page) = WatchPage::decode(&reply.body) else {
            return self.fail_check(b"", "a page is malformed");
        };
        page.changes.iter().try_for_each(|change| self.record_change(change))?;
        self.position = page.position.to_vec();
        let is_complete = page.is_caught_up && page.missing_nodes == 0;
        if is_complete && (is_last || !self.run.can_lose_writes) {
            self.check_steps(&expected)?;
        }
        if is_complete && self.run.can_lose_writes {
            self.check_steps(&self.run.list_certain_steps(acknowledged))?;
        }
        if is_complete && is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn record_change(&mut self, change: &ChangedKey<'_>) -> ControlFlow<()> {
        let object = ObjectRef::decode(change.object).unwrap_or_default();
        let steps = object.siblings().map(|found| *found.value.first().unwrap_or(&DELETION_STEP));
        let Some(step) = steps.max().filter(|_| change.key.starts_with(PREFIX.as_bytes())) else {
            return self.fail_check(change.key, "the change has no write, or another prefix");
        };
        if self.repeats.admit_change(change.key, change.object) {
            self.received.entry(change.key.to_vec()).or_default().push(step);
            self.run.history.borrow_mut().activity.feed_changes += 1;
        }
        ControlFlow::Continue(())
    }

    fn check_steps(&self, expected: &[u8]) -> ControlFlow<()> {
        for (item, &step) in expected.iter().enumerate() {
            let key = format_key(item);
            let received = self.received.get(&key).map_or(&[][..], Vec::as_slice);
            let is_missed = received.iter().max().unwrap_or(&0) < &step;
            let is_exact = (1..=step).all(|step| received.contains(&step))
                && (!received.is_sorted() || received.is_sorted_by(|a, b| a < b));
            if is_missed || (self.run.is_fault_free && !is_exact) {
                let what = format!("step {step} is acknowledged, but {received:?} have arrived");
                return self.fail_check(&key, &what);
            }
        }
        ControlFlow::Continue(())
    }

    fn fail_check(&self, key: &[u8], what: &str) -> ControlFlow<()> {
        self.run.report_violation(key, what);
        ControlFlow::Break(())
    }
}
