//! An HTTP proxy that injects the faults of an object store and of the link to it.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

#[derive(Clone, Copy)]
pub enum Fault {
    /// Replies with this status, and forwards nothing.
    Refuse(u16),
    /// Forwards the request, then closes the connection.
    LoseReply,
    /// Omits the last byte of the reply.
    CutReply,
    DelayReply(Duration),
    /// Refuses the request unless it has a checksum; with `false`, unless it has none.
    ExpectChecksum(bool),
    /// Refuses the request unless it has the header Content-MD5.
    ExpectMd5,
    /// Replies with this body, and forwards nothing.
    Answer(&'static str),
}

/// Receives a request's method and target, as in `PUT /bucket/key`.
type Rule = Box<dyn FnMut(&str) -> Option<Fault> + Send>;

pub struct FaultProxy {
    pub url: String,
    rule: Arc<Mutex<Rule>>,
}

impl FaultProxy {
    pub fn start(server: &str) -> FaultProxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let proxy = FaultProxy { url, rule: Arc::new(Mutex::new(Box::new(|_| None))) };
        let (rule, server) = (Arc::clone(&proxy.rule), server.to_owned());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (rule, server) = (Arc::clone(&rule), server.clone());
                thread::spawn(move || serve_request(&client, &server, &rule));
            }
        });
        proxy
    }

    pub fn set_rule(&self, rule: impl FnMut(&str) -> Option<Fault> + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }

    /// Refuses `count` requests, from the first one that contains `trigger`.
    pub fn schedule_outage(&self, trigger: &'static str, count: usize) {
        let mut seen = 0;
        self.set_rule(move |request| {
            seen += usize::from(seen > 0 || request.contains(trigger));
            (1..=count).contains(&seen).then_some(Fault::Refuse(503))
        });
    }
}

fn serve_request(mut client: &TcpStream, server: &str, rule: &Mutex<Rule>) -> io::Result<()> {
    let (head, body) = read_message(client, true)?;
    let Some((request, _)) = head.split_once(" HTTP/") else { return Ok(()) };
    let fault = rule.lock().unwrap()(request);
    if let Some(Fault::Refuse(status)) = fault {
        return write!(client, "HTTP/1.1 {status} Fault\r\nconnection: close\r\n\r\n");
    }
    match fault {
        Some(Fault::ExpectChecksum(expected)) if head.contains("x-amz-checksum-") != expected => {
            let error =
                "<Error><Code>InvalidRequest</Code><Message>x-amz-checksum-</Message></Error>";
            return write!(client, "HTTP/1.1 400 Fault\r\nconnection: close\r\n\r\n{error}");
        }
        Some(Fault::ExpectMd5) if !head.to_ascii_lowercase().contains("\ncontent-md5:") => {
            let error = "<Error><Code>MissingContentMD5</Code></Error>";
            return write!(client, "HTTP/1.1 400 Fault\r\nconnection: close\r\n\r\n{error}");
        }
        Some(Fault::Answer(body)) => {
            return write!(client, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}");
        }
        _ => {}
    }
    let mut server = TcpStream::connect(server)?;
    server.write_all(head.replacen("\r\n", "\r\nconnection: close\r\n", 1).as_bytes())?;
    server.write_all(&body)?;
    let (head, body) = read_message(&server, !request.starts_with("HEAD"))?;
    let mut reply = [head.into_bytes(), body].concat();
    match fault {
        Some(Fault::LoseReply) => reply.clear(),
        Some(Fault::CutReply) => reply.truncate(reply.len().saturating_sub(1)),
        Some(Fault::DelayReply(delay)) => thread::sleep(delay),
        Some(Fault::Refuse(_) | Fault::ExpectChecksum(_) | Fault::ExpectMd5 | Fault::Answer(_))
        | None => {}
    }
    client.write_all(&reply)
}

/// Returns head and body. Does not wait for the end of the stream, which SeaweedFS may delay.
fn read_message(stream: &TcpStream, can_have_body: bool) -> io::Result<(String, Vec<u8>)> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}
    if !can_have_body {
        return Ok((head, Vec::new()));
    }
    let headers = head.to_ascii_lowercase();
    let length = headers.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    // Only XML is chunked, which cannot contain the last chunk.
    if headers.contains("transfer-encoding: chunked") {
        while !body.ends_with(b"0\r\n\r\n") && reader.read_until(b'\n', &mut body)? > 0 {}
    }
    Ok((head, body))
}
