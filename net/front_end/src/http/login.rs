//! Basic authentication: checks the head of each request before its body is buffered.

use base64::Engine;
use coronet_wire::codec::Credentials;
use coronet_wire::limits::PRE_HELLO_MAX_FRAME_BYTES;

use super::BASE64;
use super::framing::{Field, Framing, Head, MessageLimits};
use super::refusal::Refusal;
use super::request::split_target;
use crate::RequestQueue;
use crate::write_login;

const ANONYMOUS_LIMITS: MessageLimits =
    MessageLimits { head: PRE_HELLO_MAX_FRAME_BYTES as usize, body: 0 };
const LOGIN_REQUIRED_ERROR: &str =
    "authentication required: send a user and password (Basic), or a client certificate";

/// Result of authenticating the next request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission<'a> {
    /// The end of the request's head has not arrived.
    Incomplete,
    /// The request comes from the user of the connection.
    User,
    /// An anonymous health check; the connection closes after the response.
    Probe,
    /// The node must first accept this value of `Authorization`.
    Login(&'a str),
}

#[derive(Debug)]
pub(super) struct HttpLogin {
    has_certificate: bool,
    /// `Authorization` of the last login. Each request must repeat it, because a proxy sends the
    /// requests of many clients on one connection. A failed login ends the connection.
    authorization: Option<String>,
    framing: Framing,
}

impl HttpLogin {
    pub(super) fn new(has_certificate: bool) -> Self {
        HttpLogin { has_certificate, authorization: None, framing: Framing::default() }
    }

    /// Examines the first request of `input`. `limits` apply once a user is known.
    pub(super) fn admit_request<'a>(
        &mut self,
        input: &'a [u8],
        limits: MessageLimits,
    ) -> Result<Admission<'a>, Refusal> {
        let has_user = self.has_certificate || self.authorization.is_some();
        let limits = if has_user { limits } else { ANONYMOUS_LIMITS };
        let Some(head) = self.framing.parse_head(input, limits)? else {
            return Ok(Admission::Incomplete);
        };
        match head.get(Field::Authorization) {
            Some(value) if self.is_logged_in_with(value) => Ok(Admission::User),
            Some(value) => Ok(Admission::Login(value)),
            None if self.has_certificate => Ok(Admission::User),
            None if is_probe(&head) => Ok(Admission::Probe),
            None => Err(refuse_login()),
        }
    }

    /// Compares without an early exit: behind a proxy, the stored value is another client's.
    fn is_logged_in_with(&self, value: &str) -> bool {
        self.authorization.as_ref().is_some_and(|known| {
            let difference = known.bytes().zip(value.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
            difference == 0 && known.len() == value.len()
        })
    }

    /// Appends the request that logs in with this value of `Authorization`.
    pub(super) fn start_login(
        &mut self,
        value: &str,
        request_id: u64,
        to_node: &mut RequestQueue,
    ) -> Result<(), Refusal> {
        let (scheme, encoded) = value.split_once(' ').ok_or_else(refuse_login)?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return Err(refuse_login());
        }
        let decoded = BASE64.decode(encoded.trim_start()).map_err(|_| refuse_login())?;
        let colon = decoded.iter().position(|byte| *byte == b':').ok_or_else(refuse_login)?;
        let credentials = Credentials::new(&decoded[..colon], &decoded[colon + 1..]);
        write_login(credentials.map_err(|_| refuse_login())?, request_id, to_node);
        self.authorization = Some(value.to_owned());
        Ok(())
    }
}

fn refuse_login() -> Refusal {
    Refusal::fatal(401, LOGIN_REQUIRED_ERROR)
}

fn is_probe(head: &Head<'_>) -> bool {
    matches!(split_target(head.target).0, "/livez" | "/readyz")
        && matches!(head.get(Field::ContentLength), None | Some("0"))
        && head.get(Field::TransferEncoding).is_none()
}
