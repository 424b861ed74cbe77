//! Encodes the values that a script returns, and its numbers, as Valkey does.

use mlua::{Table, Value};

use crate::Stop;
use crate::budget::Budget;

/// A table may contain itself.
const MAX_DEPTH: usize = 64;
const VALUE_STEPS: u64 = 8;
/// Each of its special fields is looked up.
const TABLE_STEPS: u64 = 100;
const TWO_TO_63: f64 = -(i64::MIN as f64);

pub(crate) fn encode_value(
    value: &Value,
    is_resp3: bool,
    budget: &Budget,
) -> mlua::Result<Vec<u8>> {
    let mut encoder = Encoder { out: Vec::new(), is_resp3, budget };
    encoder.write_value(value, 0).map(|()| encoder.out)
}

pub(crate) fn encode_error(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write_line(b'-', text, &mut out);
    out
}

fn write_line(kind: u8, text: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    out.extend_from_slice(b"\r\n");
}

/// The shortest digits that give the number again; with an exponent if it would have many zeros.
pub(crate) fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= TWO_TO_63 / 2.0 {
        return (number as i64).to_string();
    }
    let short = format!("{number:e}").to_lowercase();
    let Some((digits, exponent)) = short.split_once('e') else { return short };
    let exponent: i64 = exponent.parse().unwrap_or(0);
    let zeros = exponent + 1 - digits.bytes().filter(u8::is_ascii_digit).count() as i64;
    match (-6..=7).contains(&zeros) || exponent.abs() < 4 {
        true => number.to_string(),
        false => format!("{digits}e{exponent:+}"),
    }
}

struct Encoder<'a> {
    out: Vec<u8>,
    is_resp3: bool,
    budget: &'a Budget,
}

impl Encoder<'_> {
    fn write_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.budget.spend(VALUE_STEPS)?;
        match value {
            Value::Boolean(true) => self.write_head(b':', 1),
            Value::Integer(number) => self.write_head(b':', number),
            Value::Number(it) if it.abs() < TWO_TO_63 => self.write_head(b':', *it as i64),
            Value::Number(_) => self.write_head(b':', i64::MIN),
            Value::String(text) => self.write_bulk(b'$', &text.as_bytes()),
            Value::Table(_) if depth == MAX_DEPTH => return Err(self.budget.stop(Stop::Depth)),
            Value::Table(table) => self.write_table(table, depth + 1)?,
            _ if self.is_resp3 => self.write_head(b'_', ""),
            _ => self.write_head(b'$', -1),
        }
        let fits = self.out.len() <= self.budget.limits().reply_bytes;
        if fits { Ok(()) } else { Err(self.budget.stop(Stop::Reply)) }
    }

    fn write_head(&mut self, kind: u8, content: impl ToString) {
        write_line(kind, content.to_string().as_bytes(), &mut self.out);
    }

    fn write_bulk(&mut self, kind: u8, bytes: &[u8]) {
        self.write_head(kind, bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// A type of RESP3 that RESP2 sends as a string.
    fn write_digits(&mut self, kind: u8, digits: &[u8]) {
        match self.is_resp3 {
            true => write_line(kind, digits, &mut self.out),
            false => self.write_bulk(b'$', digits),
        }
    }

    fn write_table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.budget.spend(TABLE_STEPS)?;
        let find = |name| table.raw_get::<Value>(name);
        if let Value::String(text) = find("err")? {
            write_line(b'-', &text.as_bytes(), &mut self.out);
        } else if let Value::String(text) = find("ok")? {
            write_line(b'+', &text.as_bytes(), &mut self.out);
        } else if let Value::Integer(_) | Value::Number(_) = find("double")? {
            self.write_digits(b',', format_number(table.raw_get("double")?).as_bytes());
        } else if let Value::String(digits) = find("big_number")? {
            self.write_digits(b'(', &digits.as_bytes());
        } else if let Value::Table(verbatim) = find("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            let format = [&format.as_bytes()[..], b"   "].concat();
            match self.is_resp3 {
                true => self.write_bulk(b'=', &[&format[..3], b":", &text.as_bytes()].concat()),
                false => self.write_bulk(b'$', &text.as_bytes()),
            }
        } else if let Value::Table(map) = find("map")? {
            self.write_pairs(&map, true, depth)?;
        } else if let Value::Table(set) = find("set")? {
            self.write_pairs(&set, false, depth)?;
        } else {
            let len = self.count_items(table.sequence_values::<Value>())?;
            self.write_head(b'*', len);
            table.sequence_values().try_for_each(|value| self.write_value(&value?, depth))?;
        }
        Ok(())
    }

    fn write_pairs(&mut self, table: &Table, is_map: bool, depth: usize) -> mlua::Result<()> {
        let len = self.count_items(table.pairs::<Value, Value>())?;
        match (self.is_resp3, is_map) {
            (true, _) => self.write_head(if is_map { b'%' } else { b'~' }, len),
            (false, _) => self.write_head(b'*', if is_map { 2 * len } else { len }),
        }
        table.for_each(|key: Value, value: Value| {
            self.write_value(&key, depth)?;
            if is_map { self.write_value(&value, depth) } else { Ok(()) }
        })
    }

    fn count_items<T>(
        &self,
        mut all: impl Iterator<Item = mlua::Result<T>>,
    ) -> mlua::Result<usize> {
        all.try_fold(0, |len, item| item.and(self.budget.spend(1)).map(|()| len + 1))
    }
}
