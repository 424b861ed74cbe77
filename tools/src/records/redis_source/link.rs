//! A connection to Redis that outlasts pauses and broken connections, but no change of its data set.

use std::time::{Duration, Instant};

use redis::{Client, Connection, ErrorKind, Pipeline, RedisError, RedisResult, Value, pipe};

use super::server_info::ServerInfo;
use crate::common::exit::{CliError, Exit};

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Refusals that concern the server, not a key, and that can pass.
const TEMPORARY_CODES: [&str; 6] =
    ["LOADING", "BUSY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "NOREPLICAS"];

enum Failure {
    Temporary(String),
    Final(Exit, String),
}

pub struct Link {
    client: Client,
    timeout: Duration,
    connection: Option<Connection>,
    /// As the first connection has found it.
    first_info: Option<ServerInfo>,
}

impl Link {
    pub fn open(client: Client, timeout: Duration) -> Result<(Link, ServerInfo), CliError> {
        let mut link = Link { client, timeout, connection: None, first_info: None };
        link.query(&pipe())?;
        let info = link.first_info.clone().unwrap_or_default();
        Ok((link, info))
    }

    /// The commands may run several times. Each reply may be an error.
    pub fn query(&mut self, commands: &Pipeline) -> Result<Vec<Value>, CliError> {
        let deadline = Instant::now() + self.timeout;
        let mut earlier_cause = None;
        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let cause = match self.run_attempt(commands, time_left.max(RETRY_DELAY)) {
                Ok(replies) => return Ok(replies),
                Err(Failure::Temporary(cause)) => cause,
                Err(failure) => return Err(self.describe_failure(failure)),
            };
            if Instant::now() + RETRY_DELAY >= deadline {
                // The last attempt may only have lacked time.
                let cause = earlier_cause.unwrap_or(cause);
                let text = format!("{cause} (waited {:?}, see --deadline-ms)", self.timeout);
                return Err(self.describe_failure(Failure::Temporary(text)));
            }
            earlier_cause = Some(cause);
            std::thread::sleep(RETRY_DELAY);
        }
    }

    pub fn describe_error(&self, error: &RedisError) -> CliError {
        self.describe_failure(self.classify_error(error))
    }

    fn run_attempt(&mut self, commands: &Pipeline, time: Duration) -> Result<Vec<Value>, Failure> {
        let mut connection = self.connection.take().map_or_else(|| self.connect(time), Ok)?;
        let replies = self.exchange(&mut connection, commands, time)?;
        // A replica answers from what it has, also once it has lost its primary.
        if !commands.is_empty() && self.first_info.as_ref().is_some_and(ServerInfo::is_replica) {
            self.check_server(&mut connection, time)?;
        }
        self.connection = Some(connection);
        Ok(replies)
    }

    fn connect(&mut self, time: Duration) -> Result<Connection, Failure> {
        let connection = self.client.get_connection_with_timeout(time);
        let mut connection = connection.map_err(|error| self.classify_error(&error))?;
        let info = self.check_server(&mut connection, time)?;
        if info.is_replica() && info.is_in_cluster() {
            // Otherwise each key is redirected to the primary.
            for reply in self.exchange(&mut connection, pipe().cmd("READONLY"), time)? {
                reply.extract_error().map_err(|error| self.classify_error(&error))?;
            }
        }
        self.first_info.get_or_insert(info);
        Ok(connection)
    }

    fn check_server(
        &self,
        connection: &mut Connection,
        time: Duration,
    ) -> Result<ServerInfo, Failure> {
        let replies = self.exchange(connection, pipe().cmd("INFO").cmd("HELLO"), time)?;
        let info = ServerInfo::from_replies(&replies);
        let refuse = |cause: &str| Failure::Final(Exit::Unavailable, cause.into());
        match &self.first_info {
            None => info.check_primary().map_err(refuse)?,
            Some(first) => {
                info.check_primary().map_err(|cause| Failure::Temporary(cause.into()))?;
                info.check_continuity(first).map_err(refuse)?;
            }
        }
        Ok(info)
    }

    fn exchange(
        &self,
        connection: &mut Connection,
        commands: &Pipeline,
        time: Duration,
    ) -> Result<Vec<Value>, Failure> {
        send_commands(connection, commands, time).map_err(|error| self.classify_error(&error))
    }

    fn classify_error(&self, error: &RedisError) -> Failure {
        let code = error.code().unwrap_or_default();
        if error.kind() == ErrorKind::AuthenticationFailed
            || matches!(code, "NOAUTH" | "NOPERM" | "WRONGPASS")
        {
            let advice = "check the user, and the password in the URL or REDISCLI_AUTH";
            return Failure::Final(Exit::Denied, format!("{error}; {advice}"));
        }
        let has_connected = self.first_info.is_some();
        let addr = self.client.get_connection_info().addr();
        let advice = match addr {
            _ if has_connected => "check that server",
            redis::ConnectionAddr::TcpTls { .. } => "check the URL, --redis-ca and --redis-cert",
            _ => "check the URL and that server",
        };
        if error.is_timeout() {
            Failure::Temporary(format!("it does not reply; {advice}"))
        } else if TEMPORARY_CODES.contains(&code) || (has_connected && code.is_empty()) {
            Failure::Temporary(format!("{error}; {advice}"))
        } else {
            Failure::Final(Exit::Unavailable, format!("{error}; {advice}"))
        }
    }

    fn describe_failure(&self, failure: Failure) -> CliError {
        let (exit, cause) = match failure {
            Failure::Temporary(cause) => (Exit::Unavailable, cause),
            Failure::Final(exit, cause) => (exit, cause),
        };
        let addr = self.client.get_connection_info().addr();
        CliError::new(exit, format!("cannot read Redis at {addr}: {cause}"))
    }
}

/// Stops at the first missing reply. `Pipeline::query` would wait one timeout for each.
fn send_commands(
    connection: &mut Connection,
    commands: &Pipeline,
    timeout: Duration,
) -> RedisResult<Vec<Value>> {
    let mut replies = Vec::with_capacity(commands.len());
    if !commands.is_empty() {
        connection.set_read_timeout(Some(timeout))?;
        connection.set_write_timeout(Some(timeout))?;
        connection.send_packed_command(&commands.get_packed_pipeline())?;
    }
    while replies.len() < commands.len() {
        match connection.recv_response()? {
            Value::ServerError(error) if TEMPORARY_CODES.contains(&error.code()) => {
                return Err(error.into());
            }
            Value::Push { .. } => {}
            reply => replies.push(reply),
        }
    }
    Ok(replies)
}
