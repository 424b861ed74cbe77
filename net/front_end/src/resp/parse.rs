//! Splits a connection's byte stream into commands: arrays of bulk strings, or lines of text.

use std::ops::Range;

/// Longest line: the length of an array or string, or a command typed by hand.
const MAX_LINE_BYTES: usize = 64 << 10;
const MAX_ARGUMENTS: usize = 64 << 10;
/// So many fit into 32 bits.
const MAX_USUAL_DIGITS: usize = 9;

pub(super) fn describe_malformed(text: &str) -> String {
    format!("ERR Protocol error: {text}")
}

/// For what Redis, with its higher limits, may accept.
fn describe_excess(text: &str) -> String {
    format!("UNSUPPORTED {}", describe_malformed(text))
}

/// Bounds of what is buffered for one command, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommandLimits {
    pub(super) argument: usize,
    pub(super) command: usize,
}

/// Remembers the arguments of an incomplete command, so that each is found once however slowly the
/// client sends.
#[derive(Debug, Default)]
pub(super) struct CommandParser {
    arguments: Vec<Range<usize>>,
    /// Arguments not yet parsed; `None` before the length of the array is known.
    remaining: Option<usize>,
    /// Offset of the first unparsed byte.
    at: usize,
    /// Offset at which the search for a line ending continues.
    searched: usize,
    /// End of the last argument that was found incomplete.
    announced: usize,
    /// The command was refused. `at` can then lie beyond the input.
    is_skipping: bool,
}

impl CommandParser {
    /// Parses the first command of `input`. Returns its length, and its arguments in
    /// [`Self::arguments`], which is empty for an empty line. Until a command is complete, the next
    /// call must pass the same bytes and more.
    ///
    /// # Errors
    /// The next command cannot be found: the connection must be closed after this reply.
    pub(super) fn parse(
        &mut self,
        input: &[u8],
        limits: CommandLimits,
    ) -> Result<Option<usize>, String> {
        if self.remaining.is_none() {
            self.arguments.clear();
            self.remaining = self.read_usual_length(input, b'*', MAX_ARGUMENTS);
        }
        if self.remaining.is_none() {
            let Some(line) = self.read_line(input)? else { return Ok(None) };
            match input[line.clone()].split_first() {
                Some((b'*', length)) => {
                    let count = parse_length(length).filter(|n| *n <= MAX_ARGUMENTS as i64);
                    let count = count.ok_or_else(|| {
                        describe_excess(&format!(
                            "invalid multibulk length: send at most {MAX_ARGUMENTS} arguments"
                        ))
                    })?;
                    // As in Redis, a negative length is an empty command.
                    self.remaining = Some(usize::try_from(count).unwrap_or(0));
                }
                _ => {
                    split_line(input, line, &mut self.arguments)?;
                    return Ok(Some(self.finish_command()));
                }
            }
        }
        while let Some(remaining @ 1..) = self.remaining {
            let at = self.at;
            let searched = self.searched;
            let Some(length) = self.read_length(input, limits)? else { return Ok(None) };
            let end = self.at + length;
            if end > limits.command {
                let text = format!("the command exceeds {} bytes: split it", limits.command);
                return Err(describe_excess(&text));
            }
            if input.len() < end + 2 {
                self.announced = end + 2;
                self.at = at;
                self.searched = searched;
                return Ok(None);
            }
            self.arguments.push(self.at..end);
            self.at = end + 2;
            self.searched = self.at;
            self.remaining = Some(remaining - 1);
        }
        Ok(Some(self.finish_command()))
    }

    /// Consumes a whole line with a valid length as libraries send it, without a search for its end.
    #[inline(always)]
    fn read_usual_length(&mut self, input: &[u8], kind: u8, max: usize) -> Option<usize> {
        let mut rest = input.get(self.at..)?.strip_prefix(&[kind])?;
        let mut length = None;
        for _ in 0..MAX_USUAL_DIGITS {
            let [digit @ b'0'..=b'9', tail @ ..] = rest else { break };
            (length, rest) = (Some(length.unwrap_or(0) * 10 + usize::from(digit - b'0')), tail);
        }
        let (length, rest) = (length.filter(|it| *it <= max)?, rest.strip_prefix(b"\r\n")?);
        self.at = input.len() - rest.len();
        self.searched = self.at;
        Some(length)
    }

    /// Consumes the line that precedes an argument.
    #[inline(always)]
    fn read_length(
        &mut self,
        input: &[u8],
        limits: CommandLimits,
    ) -> Result<Option<usize>, String> {
        match self.read_usual_length(input, b'$', limits.argument) {
            Some(length) => Ok(Some(length)),
            None => self.read_other_length(input, limits),
        }
    }

    #[cold]
    fn read_other_length(
        &mut self,
        input: &[u8],
        limits: CommandLimits,
    ) -> Result<Option<usize>, String> {
        let Some(line) = self.read_line(input)? else { return Ok(None) };
        let length = match input[line].split_first() {
            Some((b'$', length)) => parse_length(length),
            Some((other, _)) => {
                return Err(describe_malformed(&format!(
                    "expected '$', got '{}'",
                    other.escape_ascii()
                )));
            }
            None => return Err(describe_malformed("expected '$', got an empty line")),
        };
        let length = length.and_then(|length| usize::try_from(length).ok());
        let length = length.filter(|length| *length <= limits.argument);
        let length = length.ok_or_else(|| {
            let limit = limits.argument;
            describe_excess(&format!(
                "invalid bulk length: send at most {limit} bytes per argument"
            ))
        })?;
        Ok(Some(length))
    }

    /// The least length of an incomplete array; otherwise 0.
    pub(super) fn measure_partial_command(&self) -> usize {
        if self.is_skipping { 0 } else { self.announced }
    }

    /// From now on [`Self::skip`] gets the incomplete array, from its start.
    pub(super) fn start_skipping(&mut self) {
        self.is_skipping = true;
    }

    pub(super) fn count_ignored_bytes(&self) -> usize {
        if self.is_skipping { self.at } else { 0 }
    }

    pub(super) fn is_skipping(&self) -> bool {
        self.is_skipping
    }

    /// Like [`Self::parse`], but returns the command in pieces without arguments. The next call
    /// passes what follows the piece.
    #[cold]
    pub(super) fn skip(
        &mut self,
        input: &[u8],
        limits: CommandLimits,
    ) -> Result<Option<usize>, String> {
        self.arguments.clear();
        while let Some(remaining @ 1..) = self.remaining
            && self.at < input.len()
            && let Some(length) = self.read_length(input, limits)?
        {
            self.at += length + 2;
            self.searched = self.at;
            self.remaining = Some(remaining - 1);
        }
        if self.remaining == Some(0) && self.at <= input.len() {
            self.is_skipping = false;
            return Ok(Some(self.finish_command()));
        }
        let used = self.at.min(input.len());
        self.at -= used;
        self.searched -= used;
        Ok((used > 0).then_some(used))
    }

    /// The arguments of a complete command: positions in its input.
    pub(super) fn arguments(&self) -> &[Range<usize>] {
        &self.arguments
    }

    fn finish_command(&mut self) -> usize {
        let length = self.at;
        self.remaining = None;
        self.announced = 0;
        self.at = 0;
        self.searched = 0;
        length
    }

    /// Consumes a line; the result excludes its end.
    fn read_line(&mut self, input: &[u8]) -> Result<Option<Range<usize>>, String> {
        let unsearched = input.get(self.searched..).unwrap_or_default();
        let Some(newline) = unsearched.iter().position(|byte| *byte == b'\n') else {
            self.searched = input.len();
            if input.len() - self.at > MAX_LINE_BYTES {
                return Err(describe_malformed(&format!(
                    "too big inline request or length: send at most {MAX_LINE_BYTES} bytes"
                )));
            }
            return Ok(None);
        };
        let start = self.at;
        let end = self.searched + newline;
        if end - start > MAX_LINE_BYTES {
            return Err(describe_malformed(&format!(
                "too big inline request or length: send at most {MAX_LINE_BYTES} bytes"
            )));
        }
        self.at = end + 1;
        self.searched = self.at;
        let has_return = input[start..end].last() == Some(&b'\r');
        Ok(Some(start..end - usize::from(has_return)))
    }
}

fn parse_length(digits: &[u8]) -> Option<i64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Splits a line at spaces, except between quotes.
fn split_line(
    input: &[u8],
    line: Range<usize>,
    arguments: &mut Vec<Range<usize>>,
) -> Result<(), String> {
    let mut at = line.start;
    while at < line.end {
        match input[at] {
            byte if byte.is_ascii_whitespace() => at += 1,
            quote @ (b'"' | b'\'') => {
                let rest = &input[at + 1..line.end];
                let length = rest.iter().position(|byte| *byte == quote);
                let length =
                    length.ok_or_else(|| describe_malformed("unbalanced quotes in request"))?;
                if rest[..length].contains(&b'\\') {
                    return Err(describe_malformed(
                        "escapes in a line are not supported: send an array",
                    ));
                }
                if rest.get(length + 1).is_some_and(|byte| !byte.is_ascii_whitespace()) {
                    return Err(describe_malformed("unbalanced quotes in request"));
                }
                arguments.push(at + 1..at + 1 + length);
                at += length + 2;
            }
            _ => {
                let rest = &input[at..line.end];
                let length = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                arguments.push(at..at + length);
                at += length;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: CommandLimits = CommandLimits { argument: 10, command: 60 };

    fn parse_command(input: &[u8]) -> Result<Option<(usize, Vec<String>)>, String> {
        let mut parser = CommandParser::default();
        let length = parser.parse(input, LIMITS)?;
        let text = |range: &Range<usize>| input[range.clone()].escape_ascii().to_string();
        Ok(length.map(|length| (length, parser.arguments().iter().map(text).collect())))
    }

    #[test]
    fn complete_array_or_line_yields_its_arguments() {
        let words = |length, words: &[&str]| {
            Ok(Some((length, words.iter().map(|word| (*word).to_owned()).collect())))
        };
        assert_eq!(
            parse_command(b"*2\r\n$3\r\nGET\r\n$2\r\n\r\n\r\nrest"),
            words(21, &["GET", "\\r\\n"])
        );
        assert_eq!(parse_command(b"PING \r\n"), words(7, &["PING"]));
        assert_eq!(parse_command(b"SET 'a b' \"\"\n"), words(13, &["SET", "a b", ""]));
        assert_eq!(parse_command(b"\r\nPING\r\n"), words(2, &[]));
        assert_eq!(parse_command(b"*-10\r\nPING\r\n"), words(6, &[]));
        assert_eq!(parse_command(b"*1\r\n$4\r\nPIN"), Ok(None));
        assert_eq!(parse_command(b"*+1\n$0000000004\r\nPING\r\n"), words(23, &["PING"]));
    }

    #[test]
    fn commands_beyond_the_limits_are_refused_before_they_arrive() {
        for (input, reason) in [
            (&b"*3000000000\r\n"[..], "multibulk"),
            (b"*1\r\n$11\r\n", "10 bytes"),
            (b"*1\r\n$-1\r\n", "bulk length"),
            (b"*1\r\n:1\r\n", "got ':'"),
            (b"*6\r\n$10\r\n1234567890\r\n$10\r\n1234567890\r\n$10\r\n1234567890\r\n$10\r\n", "60"),
            (b"SET \"a\"b\r\n", "unbalanced"),
            (b"SET 'a\r\n", "unbalanced"),
            (&[b'x'; MAX_LINE_BYTES + 1], "too big"),
        ] {
            let error = parse_command(input).unwrap_err();
            let is_named = error.contains("ERR Protocol error: ") && error.contains(reason);
            assert!(is_named, "{}: {error}", input.escape_ascii());
        }
    }
}
