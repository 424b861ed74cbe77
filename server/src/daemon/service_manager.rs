//! Reports start, progress and stop to systemd. Without `NOTIFY_SOCKET` nothing is sent.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use sd_notify::NotifyState;

use crate::node::CoreId;
use crate::rt::log_line;

/// A core may stall for at least 3/4 of `WatchdogSec` before systemd ends the process.
const CHECKS_PER_TIMEOUT: u32 = 8;

/// Shared by all cores and the thread that feeds the watchdog of systemd.
#[derive(Debug)]
pub(super) struct ServiceManager {
    /// Whether each core has run its timers since the watchdog was last fed.
    has_ticked: Vec<AtomicBool>,
}

impl ServiceManager {
    pub(super) fn new(cores: usize) -> Self {
        ServiceManager { has_ticked: (0..cores).map(|_| AtomicBool::new(false)).collect() }
    }

    /// Call it on the main thread: a thread started by a core would be pinned to the core's CPU.
    pub(super) fn report_ready(self: &Arc<Self>) {
        send_state(NotifyState::Ready);
        if let Some(timeout) = sd_notify::watchdog_enabled() {
            let manager = Arc::downgrade(self);
            thread::spawn(move || feed_watchdog(&manager, timeout / CHECKS_PER_TIMEOUT));
        }
    }

    /// Also disarms the watchdog: cores do not tick while they close their engines.
    pub(super) fn report_stopping() {
        send_state(NotifyState::Stopping);
    }

    pub(super) fn record_tick(&self, core: CoreId) {
        if let Some(has_ticked) = self.has_ticked.get(core.index()) {
            has_ticked.store(true, Ordering::Relaxed);
        }
    }

    /// Consumes one tick of every core, or none if a core has not ticked.
    fn try_take_ticks(&self) -> bool {
        let is_complete = self.has_ticked.iter().all(|core| core.load(Ordering::Relaxed));
        if is_complete {
            self.has_ticked.iter().for_each(|core| core.store(false, Ordering::Relaxed));
        }
        is_complete
    }
}

fn feed_watchdog(manager: &Weak<ServiceManager>, interval: Duration) {
    while let Some(manager) = manager.upgrade() {
        if manager.try_take_ticks() {
            send_state(NotifyState::Watchdog);
        }
        thread::sleep(interval);
    }
}

fn send_state(state: NotifyState<'_>) {
    if let Err(error) = notify(state) {
        log_line(format!(
            "coronetd: cannot notify systemd: {error}; it may restart this node; check \
             NOTIFY_SOCKET, and that the unit allows AF_UNIX"
        ));
    }
}

/// `sd_notify::notify` takes an abstract name, which begins with `@`, for a path.
pub(super) fn notify(state: NotifyState<'_>) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(format!("{state}\n").as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stuck_core_starves_the_watchdog() {
        let manager = ServiceManager::new(2);
        for _ in 0..2 {
            manager.record_tick(CoreId(0));
            manager.record_tick(CoreId(0));
            assert!(!manager.try_take_ticks());
            manager.record_tick(CoreId(1));
            assert!(manager.try_take_ticks());
        }
    }
}
