//! The client's side of RESP2.

use super::command::{Action, Command, Failure, Response, Success};

pub(super) fn encode_request(command: &Command) -> String {
    let key = &command.key;
    let millis = command.action.lifetime().unwrap_or_default().as_millis();
    let line = match command.action {
        Action::Get => format!("GET {key}"),
        Action::Set(value, None) => format!("SET {key} {value}"),
        Action::Set(value, Some(_)) => format!("SET {key} {value} PX {millis}"),
        Action::SetKeepTtl(value) => format!("SET {key} {value} KEEPTTL"),
        Action::Delete => format!("DEL {key}"),
        Action::Increment => format!("INCR {key}"),
        Action::Expire(_) if millis.is_multiple_of(1000) => {
            format!("EXPIRE {key} {}", millis / 1000)
        }
        Action::Expire(_) => format!("PEXPIRE {key} {millis}"),
        Action::GetEx(_) => format!("GETEX {key} PX {millis}"),
        Action::Persist => format!("PERSIST {key}"),
    };
    encode_line(&line)
}

fn encode_line(line: &str) -> String {
    let words: Vec<_> =
        line.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}

pub fn encode_lines(lines: &str) -> String {
    lines.lines().map(encode_line).collect()
}

/// Returns `None` until all of `count` replies are complete.
pub fn find_last_reply(input: &str, count: usize) -> Option<&str> {
    let last = (1..count).try_fold(input, |rest, _| skip_reply(rest))?;
    skip_reply(last).map(|_| last)
}

fn skip_reply(input: &str) -> Option<&str> {
    let (line, rest) = input.split_once("\r\n")?;
    match (line.get(..1)?, line[1..].parse::<usize>()) {
        ("$", Ok(len)) => rest.get(len + 2..),
        ("*", Ok(len)) => (0..len).try_fold(rest, |rest, _| skip_reply(rest)),
        _ => Some(rest),
    }
}

/// Returns `None` until the reply is complete.
pub(super) fn decode_response(input: &str) -> Option<Response> {
    let (line, rest) = input.split_once("\r\n")?;
    Some(match line.split_at(1) {
        ("-", text) => Err(Failure::from_text(text)),
        ("$", "-1") | (":", "0") => Ok(Success { is_void: true, ..Success::default() }),
        ("+", "OK") | (":", _) => Ok(Success::default()),
        ("$", len) => {
            let value = rest.strip_suffix("\r\n")?;
            assert_eq!(len.parse(), Ok(value.len()), "invalid RESP reply {input:?}");
            Ok(Success { values: vec![value.parse().unwrap_or(0)], ..Success::default() })
        }
        _ => panic!("invalid RESP reply {input:?}"),
    })
}
