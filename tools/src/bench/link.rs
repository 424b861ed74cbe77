//! The pipes to one generator process, on this machine or behind ssh.

use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

use super::driver::BenchError;
use super::hosts::HostArgs;
use super::remote::{CONTACT_TIMEOUT, Greeting, HEARTBEAT_INTERVAL, Notice, Terms};
use super::worker::{Input, Update, write_line};
use crate::common::login::Login;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The sshd of a jump host drops logins while 10 others are under way.
const MAX_LOGINS: usize = 8;
/// Holds the heartbeats of 30 minutes; after that, they wait in the pipe.
const MAX_QUEUED_LINES: usize = 4096;
/// The histograms of a phase take less than 8 MiB.
const MAX_LINE_BYTES: u64 = 16 << 20;

/// With the time of its arrival.
type Line = (Vec<u8>, Instant);

/// Dropping a link ends its process.
pub(super) struct Link {
    child: Child,
    inputs: Sender<Input>,
    lines: Receiver<Line>,
    /// `None` on this machine.
    host: Option<String>,
    max_silence: Duration,
    last_heard: Instant,
    /// When a remote process has confirmed the start of its latest phase.
    pub started: Instant,
}

impl Link {
    pub fn spawn_local() -> Result<Link, BenchError> {
        let spawn = || {
            let mut command = Command::new(std::env::current_exe()?);
            Link::spawn(Login::current().pass_to(&mut command).args(["bench", "worker"]), None)
        };
        spawn().map_err(|e| BenchError::io("starting a generator process", e))
    }

    /// Starts one process on each host, and waits for their greetings.
    pub fn spawn_on_hosts(args: &HostArgs) -> Result<Vec<(Link, Greeting)>, BenchError> {
        let spawn = |host: &String| {
            let mut command = args.build_command(host);
            Link::spawn(&mut command, Some(host.clone())).map_err(|error| {
                let ssh = command.get_program().display();
                BenchError::Refused(format!("cannot run {ssh}: {error}; install it, or use --ssh"))
            })
        };
        let mut greeted = Vec::new();
        for hosts in args.hosts.chunks(MAX_LOGINS) {
            for mut link in hosts.iter().map(spawn).collect::<Result<Vec<Link>, _>>()? {
                let greeting = link.await_greeting()?;
                greeted.push((link, greeting));
            }
        }
        Ok(greeted)
    }

    fn spawn(command: &mut Command, host: Option<String>) -> io::Result<Link> {
        // Ctrl-C reaches only the parent, which still needs the results.
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (stdin, stdout) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        let (inputs, queued_inputs) = channel();
        let (line_sender, lines) = sync_channel(MAX_QUEUED_LINES);
        let pause = if host.is_some() { HEARTBEAT_INTERVAL } else { Duration::MAX };
        std::thread::spawn(move || write_inputs(stdin, &queued_inputs, pause));
        std::thread::spawn(move || read_lines(stdout, &line_sender));
        let now = Instant::now();
        let max_silence = Duration::MAX;
        Ok(Link { child, inputs, lines, host, max_silence, last_heard: now, started: now })
    }

    /// Skips what the host's shell prints at a login.
    fn await_greeting(&mut self) -> Result<Greeting, BenchError> {
        let host = self.host.as_deref().unwrap_or_default();
        let deadline = Instant::now() + CONTACT_TIMEOUT;
        while let Some(left) = deadline.checked_duration_since(Instant::now())
            && let Ok((line, _)) = self.lines.recv_timeout(left)
        {
            let Ok(Notice::Greeting(greeting)) = serde_json::from_slice(&line) else { continue };
            let (ours, theirs) = (env!("CARGO_PKG_VERSION"), &greeting.version);
            if theirs != ours {
                return Err(BenchError::Refused(format!(
                    "{host} has coronet {theirs}, this machine {ours}: install the same on both"
                )));
            }
            return Ok(greeting);
        }
        Err(BenchError::Unavailable(format!(
            "cannot start a generator on {host}: check that `ssh {host} coronet --version` asks \
             nothing and prints this release, or use --remote-program"
        )))
    }

    pub fn send_terms(&mut self, terms: &Terms) {
        self.max_silence = terms.max_silence;
        self.last_heard = Instant::now();
        self.send(Input::Terms(Box::new(terms.clone())));
    }

    pub fn send(&self, input: Input) {
        // `poll_update` reports a dead process when its output closes.
        let _ = self.inputs.send(input);
    }

    /// Returns within 200 ms.
    pub fn poll_update(&mut self) -> Result<Option<Update>, BenchError> {
        let (line, arrived) = match self.lines.recv_timeout(POLL_INTERVAL) {
            Ok(line) => line,
            Err(RecvTimeoutError::Disconnected) => return Err(self.report_loss("has ended")),
            Err(RecvTimeoutError::Timeout) if self.last_heard.elapsed() > self.max_silence => {
                let seconds = self.max_silence.as_secs();
                return Err(self.report_loss(&format!("has been silent for {seconds} s")));
            }
            Err(RecvTimeoutError::Timeout) => return Ok(None),
        };
        self.last_heard = arrived;
        if let Ok(notice) = serde_json::from_slice(&line) {
            if let Notice::Started = notice {
                self.started = arrived;
            }
            return Ok(None);
        }
        match serde_json::from_slice(&line) {
            Ok(Update::Failed { message, is_unavailable }) => {
                let place = self.host.as_ref().map(|host| format!("on {host}: "));
                let message = place.unwrap_or_default() + &message;
                Err(match is_unavailable {
                    true => BenchError::Unavailable(message),
                    false => BenchError::Refused(message),
                })
            }
            Ok(update) => Ok(Some(update)),
            Err(_) => Err(self.report_loss("has sent an invalid message")),
        }
    }

    fn report_loss(&self, what: &str) -> BenchError {
        let Some(host) = &self.host else { return BenchError::WorkerLost };
        BenchError::Unavailable(format!(
            "the generator on {host} {what}, so this measurement has no result: check that \
             machine and its network, or omit it from --hosts"
        ))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a heartbeat after each `pause` without an input.
fn write_inputs(mut pipe: ChildStdin, inputs: &Receiver<Input>, pause: Duration) -> io::Result<()> {
    loop {
        match inputs.recv_timeout(pause) {
            Ok(input) => write_line(&mut pipe, &input)?,
            Err(RecvTimeoutError::Timeout) => write_line(&mut pipe, &Input::Heartbeat)?,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

fn read_lines(pipe: ChildStdout, lines: &SyncSender<Line>) {
    let mut pipe = BufReader::new(pipe);
    loop {
        let mut line = Vec::new();
        let read = pipe.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line);
        if read.is_err() || !line.ends_with(b"\n") || lines.send((line, Instant::now())).is_err() {
            return;
        }
    }
}
