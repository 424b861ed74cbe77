//! The connections of one application, one per protocol.

use std::rc::Rc;

use coronet_front_end::FrontEndProtocol;
use coronet_lsm::env::Env;
use coronet_net::client::Client;
use coronet_net::client::host::run_on;
use coronet_server::node::ConnKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::command::{Command, Exchange, Failure, Protocol, Response};
use super::machine::Machine;
use super::{http, library, resp};
use crate::cluster::requests::{RESPONSE_TIMEOUT, with_timeout};
use crate::cluster::setup::build_address;

pub(super) struct Connections {
    machine: Rc<Machine>,
    /// The host that serves RESP and HTTP, and that a new library client contacts.
    host: usize,
    resp: Option<DuplexStream>,
    http: Option<DuplexStream>,
    library: Option<Client>,
}

impl Connections {
    pub fn new(machine: Rc<Machine>, host: usize) -> Self {
        Connections { machine, host, resp: None, http: None, library: None }
    }

    pub fn switch_host(&mut self, host: usize) {
        self.host = host;
        self.resp = None;
        self.http = None;
    }

    pub fn close_library(&mut self) {
        self.library = None;
    }

    /// Returns `None` if there is no connection, and nothing was sent.
    pub async fn send(&mut self, command: &Command) -> Option<Exchange> {
        let start = self.machine.env.now();
        let breaks = self.machine.count_broken_connections();
        let response = match command.protocol {
            Protocol::Resp => self.call_front_end(FrontEndProtocol::Resp, command).await,
            Protocol::Http => self.call_front_end(FrontEndProtocol::Http, command).await,
            Protocol::Library => {
                run_on(self.machine.clone(), Box::pin(self.call_library(command))).await
            }
        }?;
        let host = (command.protocol != Protocol::Library).then_some(self.host);
        let end = self.machine.env.now();
        let has_lost_connection = self.machine.count_broken_connections() > breaks;
        Some(Exchange { command: command.clone(), host, start, end, has_lost_connection, response })
    }

    async fn call_library(&mut self, command: &Command) -> Option<Response> {
        if self.library.is_none() {
            self.library = Client::connect(build_address(self.host).to_string()).await.ok();
        }
        Some(library::call(self.library.as_ref()?, command).await)
    }

    async fn call_front_end(
        &mut self,
        protocol: FrontEndProtocol,
        command: &Command,
    ) -> Option<Response> {
        let (slot, request, decode): (_, _, fn(&str) -> _) = match protocol {
            FrontEndProtocol::Resp => {
                (&mut self.resp, resp::encode_request(command), resp::decode_response)
            }
            FrontEndProtocol::Http => {
                (&mut self.http, http::encode_request(command), http::decode_response)
            }
        };
        let open = || self.machine.open_socket(self.host, ConnKind::FrontEnd(protocol));
        let mut stream = slot.take().or_else(open)?;
        stream.write_all(request.as_bytes()).await.ok()?;
        let receive = async {
            let mut input = Vec::with_capacity(1024);
            while stream.read_buf(&mut input).await.ok()? > 0 {
                if let Some(response) = decode(&String::from_utf8_lossy(&input)) {
                    return Some(response);
                }
            }
            None
        };
        let response = with_timeout(&self.machine.env, RESPONSE_TIMEOUT, receive).await.flatten();
        *slot = response.is_some().then_some(stream);
        Some(response.unwrap_or_else(|| Err(Failure::without_response(true))))
    }
}
