//! What a generator behind ssh adds to the messages of a local one. A cut network closes no pipe,
//! so both sides send heartbeats.

use std::io::Write;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::worker::write_line;
use crate::common::describe_hardware;
use crate::common::login::PortableLogin;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How long either side waits for the other before the terms are sent.
pub(super) const CONTACT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(super) enum Notice {
    Greeting(Greeting),
    Heartbeat,
    /// The phase begins now.
    Started,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub version: String,
    pub machine: String,
    pub cpus: usize,
}

impl Greeting {
    pub fn of_this_machine() -> Greeting {
        Greeting {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            machine: describe_hardware(),
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
        }
    }
}

/// The parent's answer to a greeting.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Terms {
    pub login: PortableLogin,
    /// After this time without a line, either side gives the other up.
    pub max_silence: Duration,
}

/// Ends the process if the parent falls silent.
pub(super) struct Lifeline {
    extensions: Sender<Duration>,
    pub max_silence: Duration,
}

impl Lifeline {
    pub fn greet_parent() -> Lifeline {
        // The shell's last output may lack its line end.
        let _ = writeln!(std::io::stdout());
        send_notice(&Notice::Greeting(Greeting::of_this_machine()));
        std::thread::spawn(|| {
            loop {
                std::thread::sleep(HEARTBEAT_INTERVAL);
                send_notice(&Notice::Heartbeat);
            }
        });
        let (extensions, granted) = channel();
        // This thread writes nothing, so a full pipe cannot block it.
        std::thread::spawn(move || {
            let mut limit = CONTACT_TIMEOUT;
            while let Ok(next) = granted.recv_timeout(limit) {
                limit = next;
            }
            std::process::exit(1);
        });
        Lifeline { extensions, max_silence: CONTACT_TIMEOUT }
    }

    pub fn extend(&self) {
        let _ = self.extensions.send(self.max_silence);
    }
}

pub(super) fn send_notice(notice: &Notice) {
    // Fails only if the parent is gone, which ends the process anyway.
    let _ = write_line(&mut std::io::stdout(), notice);
}
