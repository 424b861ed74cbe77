//! What a node needs from its shell beyond the engine's environment.

use std::time::Duration;

use coronet_front_end::FrontEndProtocol;
use coronet_lsm::env::Env;
use coronet_net::report::MachineStatus;
use coronet_ring::CoreId;
use coronet_ring::upgrade::Release;

use super::message::CoreMessage;

/// A shell gives up a dial after this time. Linux would wait for 2 minutes, with growing pauses, and
/// a link must be back within 3 s after a network partition.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// How a connection was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ConnKind {
    /// Accepted from a client of the binary protocol.
    Client,
    /// Accepted from a client of another protocol.
    FrontEnd(FrontEndProtocol),
    /// Accepted from another node.
    Peer,
    /// Dialed by this core with this id, see [`NodeEnv::dial`].
    Dialed(u64),
}

impl ConnKind {
    pub fn is_client(self) -> bool {
        matches!(self, ConnKind::Client | ConnKind::FrontEnd(_))
    }
}

/// What the shell must do with a connection after it has taken the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputState {
    /// Close the connection once the output is sent.
    pub close_after: bool,
    /// Read no more from the socket until a later state allows it.
    pub paused: bool,
    /// Move the connection to this core: stop reading, pass what still arrives to
    /// `Shard::receive`, then move the socket together with the bytes of `Shard::release`. The
    /// new core gets them through `connect` and `receive`.
    pub hand_over: Option<CoreId>,
}

/// The environment of one core of a node. All cores of a node share the origin of [`Env::now`], so
/// that deadlines can travel between them.
pub trait NodeEnv: Env {
    /// This core. Data cores are numbered from zero; the addresses of the control cores follow
    /// theirs, even if they share the executors of data cores.
    fn core(&self) -> CoreId;

    /// Sends a message to another core of this node. Never blocks; messages between two cores
    /// arrive in order, each exactly once.
    fn send(&self, to: CoreId, message: CoreMessage);

    /// Sum of [`CoreMessage::count_transit_bytes`] over the messages of all cores that wait for the
    /// core `to`, if the shell counts them.
    fn transit_bytes(&self, _to: CoreId) -> usize {
        0
    }

    /// A connection has output or a new state: the shell calls
    /// [`next_dirty`](super::Shard::next_dirty) before it sleeps again.
    fn output_ready(&self);

    /// Starts to connect to another node. After this call has returned, the shell reports the
    /// connection as [`ConnKind::Dialed`] or calls `on_dial_failed`, both with this id.
    fn dial(&self, dial_id: u64, address: &str);

    /// CPU time of this core's thread so far, if the shell measures it.
    fn cpu_micros(&self) -> Option<u64> {
        None
    }

    /// [`Self::cpu_micros`] for code that cannot hold the environment.
    fn cpu_clock(&self) -> Option<fn() -> u64> {
        None
    }

    /// Steps so far that kept this core from other work for at least 1 ms.
    fn long_steps(&self) -> u64 {
        0
    }

    /// Unix time in seconds at which the certificate of this node expires, if it uses TLS.
    fn certificate_expiry(&self) -> Option<u64> {
        None
    }

    /// Free space on the disk of `dir`, if the shell measures it.
    fn free_bytes(&self, _dir: &std::path::Path) -> Option<u64> {
        None
    }

    /// A number for the shell's own write to the disk, while that has not succeeded.
    fn find_running_disk_probe(&self) -> Option<u64> {
        None
    }

    /// The hardware, if the shell knows it.
    fn machine(&self) -> Option<MachineStatus> {
        None
    }

    /// The release as which the node acts; the simulator also runs earlier ones.
    fn release(&self) -> Release {
        Release::this()
    }

    /// Writes one line for the operator: to standard error in production, to memory in the
    /// simulator.
    fn log(&self, line: &str);
}
