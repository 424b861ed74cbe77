//! The patterns of Lua 5.1. Its own matcher can backtrack for years, and nothing can interrupt it.

use std::ops::Range;

use mlua::Lua;

use crate::Stop;
use crate::budget::Budget;
use crate::errors::raise_at_caller;

const MAX_CAPTURES: usize = 32;
/// Each repetition in a pattern takes a frame of the stack.
const MAX_REPETITIONS: usize = 200;

/// One bit for each byte.
#[derive(Clone, Copy, Default)]
struct ByteSet([u128; 2]);

impl ByteSet {
    fn add(&mut self, bytes: impl IntoIterator<Item = u8>) {
        bytes.into_iter().for_each(|byte| self.0[usize::from(byte >> 7)] |= 1 << (byte & 127));
    }

    /// Adds what `%` and this byte stand for.
    fn add_class(&mut self, name: u8) {
        let is_member: fn(&u8) -> bool = match name.to_ascii_lowercase() {
            b'a' => u8::is_ascii_alphabetic,
            b'c' => u8::is_ascii_control,
            b'd' => u8::is_ascii_digit,
            b'l' => u8::is_ascii_lowercase,
            b'p' => u8::is_ascii_punctuation,
            b's' => |byte| matches!(byte, b' ' | b'\t'..=b'\r'),
            b'u' => u8::is_ascii_uppercase,
            b'w' => u8::is_ascii_alphanumeric,
            b'x' => u8::is_ascii_hexdigit,
            b'z' => |byte| *byte == 0,
            _ => return self.add([name]),
        };
        self.add((0..=u8::MAX).filter(|byte| is_member(byte) == name.is_ascii_lowercase()));
    }

    fn invert(self) -> Self {
        ByteSet(self.0.map(|bits| !bits))
    }

    fn contains(&self, byte: u8) -> bool {
        self.0[usize::from(byte >> 7)] >> (byte & 127) & 1 == 1
    }
}

/// The numbers are those of captures.
enum Item {
    One(ByteSet),
    Longest { set: ByteSet, min: usize, max: usize },
    Shortest(ByteSet),
    Balanced(u8, u8),
    Frontier(ByteSet),
    Open(usize),
    Close(usize),
    Repeat(usize),
    End,
}

#[derive(Clone)]
pub(crate) struct Capture {
    pub range: Range<usize>,
    /// `()` captures its position instead of text.
    pub is_position: bool,
}

#[derive(Default)]
pub(crate) struct Pattern {
    items: Vec<Item>,
    /// Those of the last match.
    pub captures: Vec<Capture>,
}

impl Pattern {
    /// The caller handles a leading `^`.
    pub fn parse(lua: &Lua, text: &[u8], budget: &Budget) -> mlua::Result<Self> {
        budget.spend(16 * text.len() as u64)?;
        let pattern = Self::read_items(text).map_err(|text| raise_at_caller(lua, text))?;
        let is_repetition = |it: &&Item| matches!(it, Item::Longest { .. } | Item::Shortest(_));
        let fits = pattern.items.iter().filter(is_repetition).count() <= MAX_REPETITIONS;
        if fits { Ok(pattern) } else { Err(budget.stop(Stop::Depth)) }
    }

    fn read_items(mut rest: &[u8]) -> Result<Self, &'static str> {
        let (mut pattern, mut open) = (Pattern::default(), Vec::new());
        while !rest.is_empty() {
            let count = pattern.captures.len();
            let item;
            (item, rest) = match rest {
                [b'(', ..] if count == MAX_CAPTURES => return Err("too many captures"),
                [b'(', rest @ ..] => {
                    pattern
                        .captures
                        .push(Capture { range: 0..0, is_position: rest.starts_with(b")") });
                    open.push(count);
                    (Item::Open(count), rest)
                }
                [b')', rest @ ..] => {
                    (Item::Close(open.pop().ok_or("invalid pattern capture")?), rest)
                }
                [b'$'] => (Item::End, &[][..]),
                [b'%', b'b', first, last, rest @ ..] => (Item::Balanced(*first, *last), rest),
                [b'%', b'b', ..] => return Err("unbalanced pattern"),
                [b'%', b'f', b'[', rest @ ..] => {
                    read_set(rest).map(|(set, rest)| (Item::Frontier(set), rest))?
                }
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    let number = digit.checked_sub(b'1').map(usize::from);
                    let closed = number.filter(|it| *it < count && !open.contains(it));
                    (Item::Repeat(closed.ok_or("invalid capture index")?), rest)
                }
                _ => read_repetition(rest)?,
            };
            pattern.items.push(item);
        }
        if open.is_empty() { Ok(pattern) } else { Err("unfinished capture") }
    }

    /// The first match that begins at one of `starts`.
    pub fn find(
        &mut self,
        text: &[u8],
        starts: Range<usize>,
        budget: &Budget,
    ) -> mlua::Result<Option<Range<usize>>> {
        let mut search = Search { text, captures: &mut self.captures, budget };
        for start in starts {
            if let Some(end) = search.match_items(&self.items, start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }
}

fn read_repetition(text: &[u8]) -> Result<(Item, &[u8]), &'static str> {
    let mut set = ByteSet::default();
    let (set, rest) = match text {
        [] | [b'%'] => return Err("malformed pattern (ends with '%')"),
        [b'.', rest @ ..] => (set.invert(), rest),
        [b'[', rest @ ..] => read_set(rest)?,
        [b'%', name, rest @ ..] => {
            set.add_class(*name);
            (set, rest)
        }
        [byte, rest @ ..] => {
            set.add([*byte]);
            (set, rest)
        }
    };
    Ok(match rest {
        [b'?', rest @ ..] => (Item::Longest { set, min: 0, max: 1 }, rest),
        [b'*', rest @ ..] => (Item::Longest { set, min: 0, max: usize::MAX }, rest),
        [b'+', rest @ ..] => (Item::Longest { set, min: 1, max: usize::MAX }, rest),
        [b'-', rest @ ..] => (Item::Shortest(set), rest),
        _ => (Item::One(set), rest),
    })
}

/// `text` follows the `[`. A `]` at its start is a member.
fn read_set(text: &[u8]) -> Result<(ByteSet, &[u8]), &'static str> {
    let body = text.strip_prefix(b"^").unwrap_or(text);
    let mut len = 0;
    while len == 0 || body.get(len) != Some(&b']') {
        len += 1 + usize::from(*body.get(len).ok_or("malformed pattern (missing ']')")? == b'%');
    }
    let (mut set, mut members) = (ByteSet::default(), &body[..len]);
    loop {
        members = match members {
            [] => break,
            [b'%', name, rest @ ..] => {
                set.add_class(*name);
                rest
            }
            [low, b'-', high, rest @ ..] | [low @ high, rest @ ..] => {
                set.add(*low..=*high);
                rest
            }
        };
    }
    Ok((if body.len() < text.len() { set.invert() } else { set }, &body[len + 1..]))
}

struct Search<'a> {
    text: &'a [u8],
    /// A pattern has no alternatives, so the attempt that matches overwrites them all.
    captures: &'a mut [Capture],
    budget: &'a Budget,
}

impl Search<'_> {
    /// Returns the end of the match.
    fn match_items(&mut self, mut items: &[Item], mut at: usize) -> mlua::Result<Option<usize>> {
        while let Some(item) = items.split_off_first() {
            self.budget.spend(1)?;
            let rest = &self.text[at..];
            let len = match *item {
                Item::One(set) => rest.first().filter(|byte| set.contains(**byte)).map(|_| 1),
                Item::Longest { set, min, max } => {
                    let run = rest.iter().take(max).take_while(|byte| set.contains(**byte)).count();
                    self.budget.spend(run as u64 / 4)?;
                    return self.match_at_any(items, (at + min..at + run + 1).rev());
                }
                Item::Shortest(set) => {
                    let run = rest.iter().take_while(|byte| set.contains(**byte));
                    let ends = run.zip(at + 1..).map(|(_, end)| end);
                    return self.match_at_any(items, [at].into_iter().chain(ends));
                }
                Item::Balanced(first, last) => self.measure_balanced(rest, first, last)?,
                Item::Frontier(set) => {
                    let [before, next] = [self.text[..at].last(), rest.first()]
                        .map(|byte| set.contains(byte.copied().unwrap_or(0)));
                    (next && !before).then_some(0)
                }
                Item::Open(number) => {
                    self.captures[number].range.start = at;
                    Some(0)
                }
                Item::Close(number) => {
                    self.captures[number].range.end = at;
                    Some(0)
                }
                Item::Repeat(number) => {
                    let Capture { range, is_position } = self.captures[number].clone();
                    self.budget.spend_on_bytes(range.len())?;
                    let bytes = range.len();
                    (!is_position && rest.starts_with(&self.text[range])).then_some(bytes)
                }
                Item::End => rest.is_empty().then_some(0),
            };
            let Some(len) = len else { return Ok(None) };
            at += len;
        }
        Ok(Some(at))
    }

    fn match_at_any(
        &mut self,
        items: &[Item],
        mut starts: impl Iterator<Item = usize>,
    ) -> mlua::Result<Option<usize>> {
        starts.find_map(|at| self.match_items(items, at).transpose()).transpose()
    }

    fn measure_balanced(&self, text: &[u8], first: u8, last: u8) -> mlua::Result<Option<usize>> {
        let Some(inner) = text.strip_prefix(&[first]) else { return Ok(None) };
        let mut depth = 1;
        let end = inner.iter().position(|byte| {
            depth += if *byte == last { -1 } else { i32::from(*byte == first) };
            depth == 0
        });
        self.budget.spend(end.unwrap_or(inner.len()) as u64 / 4).map(|()| end.map(|end| end + 2))
    }
}
