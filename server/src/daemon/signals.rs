//! What signals do to a running node.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;

use super::drain::Drain;
use super::service_manager::ServiceManager;
use crate::rt::{Stopper, flush_log, log_line, reopen_log};

pub(super) const HANDLED_SIGNALS: [i32; 4] = [SIGTERM, SIGINT, SIGHUP, SIGXFSZ];

/// The first SIGTERM or SIGINT stops the cores, SIGTERM after the drain; the second ends the
/// process. SIGHUP reopens the log file. Returns whether a signal has asked the node to stop.
pub(super) fn handle_signals(mut signals: Signals, stopper: &Stopper, drain: &Drain) -> bool {
    let mut stopping = false;
    for signal in &mut signals {
        // The write that has exceeded `ulimit -f` fails, and its error names the file.
        if signal == SIGXFSZ {
            continue;
        }
        if signal == SIGHUP {
            reopen_log();
            log_line("coronetd: received SIGHUP; still running; to stop, send SIGTERM");
            continue;
        }
        if stopping {
            log_line(
                "coronetd: second signal: exiting without finishing requests; the next \
                 start recovers from the WAL",
            );
            flush_log();
            std::process::exit(128 + signal);
        }
        stopping = true;
        ServiceManager::report_stopping();
        log_line(
            "coronetd: shutting down: finishing requests in flight; a second signal \
             exits at once",
        );
        if signal == SIGTERM { drain.start() } else { stopper.stop() }
    }
    stopping
}
