//! Hashes passwords on a helper thread, and gives each core its [`UserDirectory`].

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use crate::node::access::{PasswordVerdict, User, UserDirectory, Users};
use crate::node::{ConnId, CoreMessage};
use crate::rt::{Mailbox, RtEnv, spawn_helper};
use crate::security::Reloadable;
use crate::security::password::{check_digest, check_hash};

/// After a restart, all clients of a user wait here until the first of them is checked.
const MAX_WAITING_CHECKS: usize = 4096;
/// A password that has waited 5 s is not hashed: its client has probably timed out.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

struct PasswordCheck {
    user: Arc<User>,
    password: Vec<u8>,
    queued_at: Instant,
    conn: ConnId,
    reply_to: Mailbox,
}

impl PasswordCheck {
    fn send_verdict(self) {
        let verdict = match check_digest(&self.user, &self.password) {
            Some(verdict) => verdict,
            None if self.queued_at.elapsed() > QUEUE_TIMEOUT => PasswordVerdict::Busy,
            None => check_hash(&self.user, &self.password),
        };
        self.reply_to.send(CoreMessage::PasswordChecked { conn: self.conn, verdict });
    }
}

/// The thread ends when the last clone is dropped.
#[derive(Clone)]
pub(super) struct LoginThread {
    users: Arc<Reloadable<Users>>,
    checks: SyncSender<PasswordCheck>,
}

impl LoginThread {
    pub(super) fn start(users: Arc<Reloadable<Users>>, core_cpus: &[usize]) -> io::Result<Self> {
        let (checks, queue) = sync_channel(MAX_WAITING_CHECKS);
        spawn_helper("logins", core_cpus, || {
            queue.into_iter().for_each(PasswordCheck::send_verdict)
        })?;
        Ok(LoginThread { users, checks })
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
        user: &Arc<User>,
        password: &[u8],
    ) -> Option<PasswordVerdict> {
        if let Some(verdict) = check_digest(user, password) {
            return Some(verdict);
        }
        let check = PasswordCheck {
            user: Arc::clone(user),
            password: password.to_vec(),
            queued_at: Instant::now(),
            conn,
            reply_to: self.mailbox.clone(),
        };
        self.thread.checks.try_send(check).is_err().then_some(PasswordVerdict::Busy)
    }
}
