//! The files that secure a node: certificates and users. `docs/operating/SECURITY.md` guides
//! operators.
//!
//! [`certificate`] finds whom a certificate names, [`NodeTls`] turns PEM files into settings of
//! rustls, [`users_file`] reads and writes the users, and [`password`] hashes their passwords.
//! `coronet certs` and `coronet user` use the same code as the node. [`FairQueue`] bounds the work
//! that one client can cause before its login.
//!
//! Everything here may block or take milliseconds, so it runs at the start or on helper threads
//! (`daemon/security.rs`), which publish their results as [`ReloadCell`] values. The runtime
//! encrypts (`rt/tls`); the node enforces rights (`node/access`).

pub mod certificate;
mod fair_queue;
mod node_tls;
pub mod password;
pub mod users_file;

pub use fair_queue::FairQueue;
pub use node_tls::{NodeTls, TlsFiles};

use std::sync::{Arc, PoisonError, RwLock};
use std::time::{SystemTime, UNIX_EPOCH};

pub const SECONDS_PER_DAY: u64 = 86_400;

/// A value that one thread replaces while others use it. The lock is held only to copy a pointer.
#[derive(Debug)]
pub struct ReloadCell<T>(RwLock<Arc<T>>);

impl<T> ReloadCell<T> {
    pub fn new(value: T) -> Arc<Self> {
        Arc::new(ReloadCell(RwLock::new(Arc::new(value))))
    }

    pub fn current(&self) -> Arc<T> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn replace(&self, value: T) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(value);
    }
}

pub fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
