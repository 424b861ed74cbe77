//! AUTH, and what a client may send before it.

use coronet_wire::codec::Credentials;
use coronet_wire::limits::PRE_HELLO_MAX_FRAME_BYTES;

use super::arguments::Arguments;

/// Leaves room for the commands that clients send before AUTH, such as HELLO and CLIENT SETINFO.
const MAX_ANONYMOUS_COMMANDS: u32 = 16;
/// The user of `AUTH password`, as in Redis.
const DEFAULT_USER: &[u8] = b"default";

/// Result of authenticating the next command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission<'a> {
    Execute,
    /// The node must first accept these credentials; then the command is read again.
    Login(Credentials<'a>),
    Refuse(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Anonymous,
    /// The next command has the credentials that were sent to the node. A failed login ends the
    /// connection before that command is read again.
    LoggingIn,
    Password,
    Certificate,
}

#[derive(Debug)]
pub(super) struct RespLogin {
    phase: Phase,
    refused_commands: u32,
}

impl RespLogin {
    pub(super) fn new(has_certificate: bool) -> Self {
        let phase = if has_certificate { Phase::Certificate } else { Phase::Anonymous };
        RespLogin { phase, refused_commands: 0 }
    }

    /// Whether a command of at least this length is more than the client may send without a login.
    pub(super) fn is_over_limit(&self, command_bytes: usize) -> bool {
        self.phase == Phase::Anonymous
            && (command_bytes > PRE_HELLO_MAX_FRAME_BYTES as usize
                || self.refused_commands >= MAX_ANONYMOUS_COMMANDS)
    }

    pub(super) fn admit_command<'a>(&mut self, args: Arguments<'a>) -> Admission<'a> {
        if self.phase == Phase::LoggingIn {
            self.phase = Phase::Password;
            return Admission::Execute;
        }
        if args.is_command("AUTH") {
            return match args.len() {
                2 => self.admit_login(DEFAULT_USER, args.get(1)),
                3 => self.admit_login(args.get(1), args.get(2)),
                _ => self.refuse_command("ERR wrong number of arguments for 'auth' command"),
            };
        }
        if args.is_command("HELLO")
            && let Some(at) = (2..args.len()).step_by(2).find(|at| args.read_keyword(*at) == "AUTH")
        {
            return self.admit_login(args.get(at + 1), args.get(at + 2));
        }
        if self.phase == Phase::Anonymous && !args.is_command("QUIT") {
            return self.refuse_command("NOAUTH Authentication required.");
        }
        if self.phase == Phase::Password && args.is_command("RESET") {
            self.phase = Phase::Anonymous;
            self.refused_commands = 0;
        }
        Admission::Execute
    }

    /// The credentials of [`Admission::Login`] were sent to the node.
    pub(super) fn start_login(&mut self) {
        self.phase = Phase::LoggingIn;
    }

    /// Empty commands count too: they get no reply, but cost CPU time on a data core.
    pub(super) fn count_refusal(&mut self) {
        self.refused_commands = self.refused_commands.saturating_add(1);
    }

    fn admit_login<'a>(&mut self, user: &'a [u8], password: &'a [u8]) -> Admission<'a> {
        match Credentials::new(user, password) {
            Ok(credentials) => Admission::Login(credentials),
            Err(_) => self
                .refuse_command("WRONGPASS invalid user or password: use at most 255 bytes each"),
        }
    }

    fn refuse_command(&mut self, text: &'static str) -> Admission<'static> {
        self.count_refusal();
        Admission::Refuse(text)
    }
}
