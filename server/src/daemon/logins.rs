//! Hashes passwords on a helper thread, and gives each core its [`UserDirectory`].

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use crate::node::access::{PasswordVerdict, User, UserDirectory, Users};
use crate::node::{ConnId, CoreMessage};
use crate::rt::{Mailbox, RtEnv, give_way, spawn_helper};
use crate::security::password::{check_digests, check_hashes};
use crate::security::{FairQueue, ReloadCell};

/// After a restart, all clients of a user wait here until the first of them is checked.
const MAX_WAITING_CHECKS: usize = 4096;
/// A password that has waited 5 s is not hashed: its client has probably timed out.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

struct PasswordCheck {
    user: Arc<User>,
    password: Vec<u8>,
    client_ip: Option<IpAddr>,
    queued_at: Instant,
    conn: ConnId,
    reply_to: Mailbox,
}

impl PasswordCheck {
    fn compute_verdict(&self) -> PasswordVerdict {
        match check_digests(&self.user, &self.password) {
            Some(verdict) => verdict,
            None if self.queued_at.elapsed() > QUEUE_TIMEOUT => PasswordVerdict::Busy,
            None => check_hashes(&self.user, &self.password),
        }
    }

    fn send_verdict(&self, verdict: PasswordVerdict) {
        self.reply_to.send(CoreMessage::PasswordChecked { conn: self.conn, verdict });
    }
}

/// Pairs of address and user take turns, so that a flood of wrong passwords delays another login
/// by one check per pair.
fn run_checks(arrivals: &Receiver<PasswordCheck>) {
    let mut waiting = FairQueue::new(MAX_WAITING_CHECKS);
    loop {
        let first = if waiting.is_empty() { arrivals.recv().ok() } else { None };
        for check in first.into_iter().chain(arrivals.try_iter().take(MAX_WAITING_CHECKS)) {
            let source = (check.client_ip, check.user.name.clone());
            if let Some(evicted) = waiting.push(source, check) {
                evicted.send_verdict(PasswordVerdict::Busy);
            }
        }
        let Some(check) = waiting.pop() else { return };
        check.send_verdict(check.compute_verdict());
        give_way();
    }
}

/// The thread ends when the last clone is dropped.
#[derive(Clone)]
pub(super) struct LoginThread {
    users: Arc<ReloadCell<Users>>,
    pub(super) is_outdated: Arc<AtomicBool>,
    checks: SyncSender<PasswordCheck>,
}

impl LoginThread {
    pub(super) fn start(users: Arc<ReloadCell<Users>>, core_cpus: &[usize]) -> io::Result<Self> {
        let (checks, queue) = sync_channel(MAX_WAITING_CHECKS);
        spawn_helper("logins", core_cpus, move || run_checks(&queue))?;
        Ok(LoginThread { users, is_outdated: Arc::default(), checks })
    }

    pub(super) fn open_directory(&self, env: &RtEnv) -> Box<dyn UserDirectory> {
        Box::new(CoreDirectory { thread: self.clone(), mailbox: Mailbox::of(env) })
    }
}

struct CoreDirectory {
    thread: LoginThread,
    mailbox: Mailbox,
}

impl UserDirectory for CoreDirectory {
    fn current_users(&self) -> Arc<Users> {
        self.thread.users.current()
    }

    fn check_password(
        &self,
        conn: ConnId,
        client_ip: Option<IpAddr>,
        user: &Arc<User>,
        password: &[u8],
    ) -> Option<PasswordVerdict> {
        if let Some(verdict) = check_digests(user, password) {
            return Some(verdict);
        }
        let check = PasswordCheck {
            user: Arc::clone(user),
            password: password.to_vec(),
            client_ip,
            queued_at: Instant::now(),
            conn,
            reply_to: self.mailbox.clone(),
        };
        self.thread.checks.try_send(check).is_err().then_some(PasswordVerdict::Busy)
    }

    fn is_outdated(&self) -> bool {
        self.thread.is_outdated.load(Ordering::Relaxed)
    }
}
