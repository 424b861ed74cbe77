//! Logins and rights of this core's connections.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::codec::{Credentials, Request};
use coronet_net::report::ReportKind;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::{KeyspaceId, NodeId};
use coronet_text::KeyMask;

use super::connection::Connection;
use super::known_users::KnownUsers;
use super::table::ConnectionTable;
use crate::node::access::{
    ClientOrigin, PasswordVerdict, Principal, RefusalLog, Scope, User, UserDirectory,
    describe_request, format_audit_line, is_audited,
};
use crate::node::monitor::{UsersReport, Viewer};
use crate::node::shard::error::RequestError;
use crate::node::shard::store::Keyspaces;
use crate::node::{ConnId, NodeEnv, PendingReply};

/// A failed login gets its reply 250 ms after it arrived. That exceeds the time to hash a password
/// twice, so the time of the reply does not show whether the user exists.
const FAILED_LOGIN_DELAY: Duration = Duration::from_millis(250);

/// The origin of a connection, and its user after the login.
#[derive(Debug)]
pub(in crate::node::shard) struct ClientSession {
    origin: ClientOrigin,
    user: Option<Arc<User>>,
    /// Of the password of the login, with whose removal the session ends.
    password_hash: Option<String>,
    /// Set until the client logs in, checks health, or has a refusal in the audit log.
    is_unexplained: Cell<bool>,
}

impl ClientSession {
    pub(super) fn is_anonymous(&self) -> bool {
        self.user.is_none()
    }

    pub(super) fn user(&self) -> Option<&User> {
        self.user.as_deref()
    }

    pub(super) fn to_viewer(&self) -> Viewer {
        self.user.clone().map_or(Viewer::Anonymous, Viewer::User)
    }

    pub(super) fn password_hash(&self) -> Option<&str> {
        self.password_hash.as_deref()
    }

    pub fn can_read_stats(&self) -> bool {
        self.user.as_ref().is_some_and(|it| it.check_request(Scope::Node, &Request::Stats).is_ok())
    }

    fn has_certificate_user(&self) -> bool {
        self.user.as_ref().is_some_and(|user| user.password.is_none())
    }
}

/// A HELLO that has no reply yet. Its connection executes nothing else.
#[derive(Debug)]
pub(super) struct PendingLogin {
    reply: PendingReply,
    /// The reply if the login succeeds.
    welcome: Vec<u8>,
    user_name: String,
    /// Its passwords are those that the login is compared with.
    user: Option<Arc<User>>,
    /// The digest that the old password has if the login uses it.
    old_digest: Option<Vec<u8>>,
    /// `None` while the password is hashed.
    failure: Option<RequestError>,
    fails_at: Nanos,
}

impl PendingLogin {
    /// The hash that a correct password has matched.
    fn find_matched_hash(&self) -> Option<&str> {
        let user = self.user.as_ref()?;
        let old =
            user.old_password.as_ref().filter(|old| old.digest.get() == self.old_digest.as_ref());
        Some(&old.or(user.password.as_ref())?.hash)
    }
}

pub(super) struct AccessControl<E> {
    env: E,
    node: NodeId,
    directory: Box<dyn UserDirectory>,
    users: RefCell<KnownUsers>,
    failed_logins: RefCell<RefusalLog>,
    /// Separate from `failed_logins`, so that anonymous clients cannot hide the refusals of a user.
    denials: RefCell<RefusalLog>,
}

impl<E: NodeEnv> AccessControl<E> {
    pub(super) fn new(env: E, node: NodeId, directory: Box<dyn UserDirectory>) -> Self {
        let mut users = KnownUsers::default();
        users.adopt_users(directory.current_users(), env.now());
        AccessControl {
            env,
            node,
            directory,
            users: RefCell::new(users),
            failed_logins: RefCell::default(),
            denials: RefCell::default(),
        }
    }

    /// Logs a new connection in if its certificate names a user.
    pub(super) fn open_session(&self, conn: &mut Connection, origin: ClientOrigin) {
        let user = match &origin.principal {
            Some(Principal::Node(name)) => Some(Arc::new(User::for_node(name))),
            Some(Principal::User(name)) => self.users.borrow().find_user(name, None),
            None => None,
        };
        if let Some(front_end) = &mut conn.front_end {
            front_end.require_login(user.is_some());
        }
        let unknown = origin.principal.clone().filter(|_| user.is_none());
        let is_unexplained = Cell::new(user.is_none());
        conn.session =
            Some(Box::new(ClientSession { origin, user, password_hash: None, is_unexplained }));
        if let Some(Principal::User(name)) = unknown {
            self.log_failed_login(conn, &name, "the certificate names no such user");
        }
    }

    /// Logs a client that has sent input but never logged in. Its refusals may have come from a
    /// parser or a front end, which have no log.
    pub(super) fn close_session(&self, conn: &Connection) {
        let is_unexplained =
            conn.session.as_ref().is_some_and(|session| session.is_unexplained.get());
        if is_unexplained && conn.input.has_ever_received() && conn.hand_over.is_none() {
            let user = conn.pending_login.as_ref().map_or("", |login| &login.user_name);
            self.log_failed_login(conn, user, "the client sent requests without a login");
        }
    }

    /// Replies to a HELLO now or later: with `welcome`, or an error that closes the connection.
    pub(super) fn start_login(
        &self,
        conn: &mut Connection,
        reply: &PendingReply,
        credentials: Option<Credentials<'_>>,
        welcome: Vec<u8>,
    ) {
        let has_certificate = conn.session.as_ref().is_some_and(|s| s.has_certificate_user());
        let credentials = match (credentials, has_certificate) {
            (Some(credentials), false) => credentials,
            (None, true) => return conn.accept_hello(&welcome),
            (None, false) | (Some(_), true) => {
                let text = "log in either with a password or with the certificate of a user";
                self.log_failed_login(conn, "", text);
                conn.is_closing = true;
                let error = RequestError::new(ErrorCode::Unauthenticated, text);
                return reply.write_error(&error, &mut conn.output);
            }
        };
        let user = self.users.borrow().get(credentials.user);
        let ip = conn.session.as_ref().and_then(|session| Some(session.origin.address?.ip()));
        let verdict = match &user {
            Some(user) => {
                self.directory.check_password(reply.conn(), ip, user, credentials.password)
            }
            None => Some(PasswordVerdict::Wrong),
        };
        let old = user.as_ref().and_then(|user| user.old_password.as_ref());
        let old_digest = old.map(|old| old.compute_digest(credentials.password));
        conn.pending_login = Some(Box::new(PendingLogin {
            reply: reply.clone(),
            welcome,
            user_name: credentials.user.to_owned(),
            old_digest,
            user,
            failure: None,
            fails_at: self.env.now().after(FAILED_LOGIN_DELAY),
        }));
        if let Some(verdict) = verdict {
            self.finish_login(conn, verdict);
        }
    }

    /// Finishes a pending login whose password has been hashed.
    pub(super) fn on_verdict(
        &self,
        connections: &ConnectionTable,
        id: ConnId,
        verdict: PasswordVerdict,
    ) {
        let Some(mut conn) = connections.get(id) else { return };
        self.finish_login(&mut conn, verdict);
        connections.mark_dirty(&mut conn, id);
        self.env.output_ready();
    }

    /// Replies to a successful login; [`reject_failed_login`] replies to a failed one.
    fn finish_login(&self, conn: &mut Connection, verdict: PasswordVerdict) {
        let Some(mut login) = conn.pending_login.take() else { return };
        // The users may have changed while the password was hashed.
        let hash = login.find_matched_hash();
        let user = self.users.borrow().find_user(&login.user_name, hash);
        let error = match (verdict, user, &mut conn.session) {
            (PasswordVerdict::Correct, Some(user), Some(session)) => {
                self.users.borrow_mut().record_login(&user.name, hash, self.env.now());
                session.password_hash = hash.map(String::from);
                session.user = Some(user);
                session.is_unexplained.set(false);
                return conn.accept_hello(&login.welcome);
            }
            (PasswordVerdict::Busy, ..) => {
                RequestError::new(ErrorCode::Busy, "too many logins wait: connect again later")
            }
            (PasswordVerdict::Correct | PasswordVerdict::Wrong, ..) => {
                RequestError::new(ErrorCode::Unauthenticated, "wrong user or password")
            }
        };
        self.log_failed_login(conn, &login.user_name, &error.text);
        login.failure = Some(error);
        conn.pending_login = Some(login);
    }

    /// Checks the rights for a request and writes denied and audited requests to the audit log.
    pub(super) fn authorize_request(
        &self,
        conn: &Connection,
        keyspaces: &Keyspaces<E>,
        (keyspace, secret): (KeyspaceId, MaskSecret),
        request: &Request<'_>,
    ) -> Result<(), RequestError> {
        let Some(user) = conn.session.as_ref().and_then(|session| session.user.as_ref()) else {
            return match request {
                Request::Report(ReportKind::Liveness | ReportKind::Readiness) => {
                    mark_explained(conn);
                    Ok(())
                }
                _ => Err(RequestError::new(ErrorCode::Unauthenticated, "log in first")),
            };
        };
        let open = keyspaces.get(keyspace);
        let scope = match &open {
            Some(open) => Scope::Keyspace(&open.name),
            None => Scope::UnknownKeyspace(keyspace),
        };
        let describe = || {
            describe_request(
                KeyMask { secret: secret.bytes, keyspace: &keyspaces.format_name(keyspace) },
                request,
            )
        };
        if let Err(right) = user.check_request(scope, request) {
            return Err(self.deny_request(
                conn.session.as_deref(),
                user,
                right.name(),
                request.op(),
                &describe(),
            ));
        }
        if is_audited(request) {
            self.log_event(conn.session.as_deref(), "admin", &user.name, &describe());
        }
        Ok(())
    }

    /// Returns whether the script may write.
    pub(super) fn authorize_script(
        &self,
        session: Option<&ClientSession>,
        keyspaces: &Keyspaces<E>,
        keyspace: KeyspaceId,
        key: Option<&[u8]>,
    ) -> Result<bool, RequestError> {
        let user = session.and_then(ClientSession::user);
        let user = user.ok_or(RequestError::new(ErrorCode::Unauthenticated, "log in first"))?;
        let open = keyspaces.get(keyspace);
        let scope =
            open.as_ref().map_or(Scope::UnknownKeyspace(keyspace), |it| Scope::Keyspace(&it.name));
        user.check_script(scope, key).map_err(|right| {
            let detail = format!("script in {}", keyspaces.format_name(keyspace));
            self.deny_request(session, user, right, "script", &detail)
        })
    }

    fn deny_request(
        &self,
        session: Option<&ClientSession>,
        user: &User,
        right: &str,
        op: impl std::fmt::Display,
        detail: &str,
    ) -> RequestError {
        if self.denials.borrow_mut().admit_line() {
            self.log_event(session, "denied", &user.name, detail);
        }
        let text = format!(
            "user {} lacks the right `{}` for this {op}: add it with `coronet user grant`, \
             and copy the file to every node (this is {})",
            user.name, right, self.node,
        );
        RequestError::new(ErrorCode::Denied, text)
    }

    /// Applies changed users to the open connections.
    pub(super) fn tick(&self, connections: &ConnectionTable) {
        for refusals in [&self.failed_logins, &self.denials] {
            if let Some(line) = refusals.borrow_mut().advance_time(self.unix_seconds()) {
                self.env.log(&line);
            }
        }
        if self.users.borrow_mut().adopt_users(self.directory.current_users(), self.env.now()) {
            connections.for_each(|id, conn| self.refresh_user(connections, id, conn));
        }
    }

    pub(super) fn build_report(&self, connections: &ConnectionTable) -> UsersReport {
        let users = self.users.borrow();
        UsersReport {
            status: users.build_status(connections, self.env.now()),
            adopted_at: users.adopted_at(),
            is_outdated: self.directory.is_outdated(),
        }
    }

    /// Closes the connection if its user or its password was removed.
    fn refresh_user(&self, connections: &ConnectionTable, id: ConnId, conn: &mut Connection) {
        let Some(session) = &mut conn.session else { return };
        let Some(user) = &session.user else { return };
        if matches!(session.origin.principal, Some(Principal::Node(_))) {
            return;
        }
        session.user = self.users.borrow().find_user(&user.name, session.password_hash());
        if session.is_anonymous() {
            conn.is_closing = true;
            connections.mark_dirty(conn, id);
        }
    }

    fn log_failed_login(&self, conn: &Connection, user: &str, detail: &str) {
        mark_explained(conn);
        if self.failed_logins.borrow_mut().admit_line() {
            self.log_event(conn.session.as_deref(), "login-failed", user, detail);
        }
    }

    fn log_event(&self, session: Option<&ClientSession>, event: &str, user: &str, detail: &str) {
        let address = session.and_then(|session| session.origin.address);
        self.env.log(&format_audit_line(self.unix_seconds(), event, address, user, detail));
    }

    fn unix_seconds(&self) -> u64 {
        self.env.wall_micros() / 1_000_000
    }
}

fn mark_explained(conn: &Connection) {
    if let Some(session) = &conn.session {
        session.is_unexplained.set(false);
    }
}

/// Rejects a failed login once its delay has passed, and closes the connection. Returns whether it
/// did.
pub(super) fn reject_failed_login(conn: &mut Connection, now: Nanos) -> bool {
    let Some(login) = conn.pending_login.as_ref().filter(|login| now >= login.fails_at) else {
        return false;
    };
    let Some(error) = &login.failure else { return false };
    login.reply.write_error(error, &mut conn.output);
    conn.pending_login = None;
    conn.is_closing = true;
    true
}
