//! TLS between sockets and their handler.
//!
//! A handshake costs far more than a request, so no core performs one. With TLS, a helper
//! thread owns the listeners and dials other nodes ([`handshake`]). It posts each established
//! connection to a core, as a socket with a [`TlsSession`]. From then on that core encrypts and
//! decrypts, and the handler sees plain bytes. A connection without TLS has no session and pays one
//! branch per receive and send.
//!
//! Limits: a handshake takes at most 10 s. Those of clients count toward the connection limit; the
//! peer port has 256 of its own, and makes room at the cost of the address that has the most.
//!
//! Invariant: a peer link reaches a core only if the other side has proven a node certificate of
//! this cluster; if this node dialed, one for the dialed host. The core compares its name with the
//! id in the link's handshake.

mod handshake;
mod session;

pub(super) use session::TlsSession;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle};
use tokio::task::AbortHandle;

use super::core::Core;
use super::env::RtEnv;
use super::helper::spawn_helper;
use super::serve::ServeOptions;
use crate::node::access::NodeName;
use crate::node::{ConnKind, CoreId};
use crate::security::{NodeTls, ReloadCell};
use handshake::{Handshaker, Port};

/// A handle of the thread that performs handshakes. The thread ends with the process.
#[derive(Clone)]
pub struct TlsThread {
    runtime: Handle,
    handshaker: Arc<Handshaker>,
}

impl TlsThread {
    /// Call it on the main thread. Each handshake uses the `settings` current at its start.
    pub fn start(settings: Arc<ReloadCell<NodeTls>>, core_cpus: &[usize]) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handshaker = Arc::new(Handshaker::new(settings));
        let thread =
            TlsThread { runtime: runtime.handle().clone(), handshaker: Arc::clone(&handshaker) };
        spawn_helper("tls", core_cpus, move || {
            runtime.block_on(handshaker.log_omitted_failures())
        })?;
        Ok(thread)
    }

    /// Lets all listeners and dials of a core use TLS. Call it before the core has any.
    pub fn attach_core(&self, env: &RtEnv) {
        env.core.tls.get_or_init(|| self.clone());
    }

    pub fn node_name(&self) -> NodeName {
        self.handshaker.settings.current().name.clone()
    }

    /// Unix time at which the node's certificate expires.
    pub(super) fn certificate_expiry(&self) -> u64 {
        self.handshaker.settings.current().expires_at
    }

    /// Accepts until the result is aborted. Peers go to `core`, clients to the data cores.
    pub(super) fn start_accepting(
        &self,
        core: &Core,
        kind: ConnKind,
        socket: TcpListener,
        options: &ServeOptions,
    ) -> AbortHandle {
        let cores = match kind.is_client() {
            true => (0..options.data_cores.max(1)).map(CoreId).collect(),
            false => vec![core.id],
        };
        let port = Port {
            kind,
            cores,
            connection_limit: options.connection_limit,
            process: Arc::clone(&core.process),
        };
        self.runtime.spawn(Arc::clone(&self.handshaker).serve_port(socket, port)).abort_handle()
    }

    /// Connects to `host:port` and posts the result to `core`.
    pub(super) fn start_dial(&self, core: &Core, dial_id: u64, address: String) {
        let process = Arc::clone(&core.process);
        self.runtime.spawn(Arc::clone(&self.handshaker).dial(process, core.id, dial_id, address));
    }
}
