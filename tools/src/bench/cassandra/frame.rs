//! The frames of version 4 of Cassandra's native protocol that the benchmark needs.

use crate::bench::driver::BenchError;

/// Version, flags, stream (2 bytes), opcode, length of the body (4 bytes).
pub const HEADER_BYTES: usize = 9;
const MAX_BODY_BYTES: usize = 256 << 20;
const REQUEST_VERSION: u8 = 0x04;
const RESPONSE_VERSION: u8 = 0x84;
const FLAG_WARNINGS: u8 = 0x08;

const ERROR: u8 = 0x00;
const STARTUP: u8 = 0x01;
const READY: u8 = 0x02;
const AUTHENTICATE: u8 = 0x03;
const QUERY: u8 = 0x07;
const RESULT: u8 = 0x08;
const PREPARE: u8 = 0x09;
const EXECUTE: u8 = 0x0A;

const ONE: u16 = 0x0001;
const QUORUM: u16 = 0x0004;
const HAS_VALUES: u8 = 0x01;
const SKIP_METADATA: u8 = 0x02;
const ROWS_OF_ONE_TABLE: i32 = 0x0001;
const ROWS_WITHOUT_METADATA: i32 = 0x0004;
/// Name and type of the column in the result of a lightweight transaction.
const APPLIED_NAME: &[u8] = b"[applied]";
const BOOLEAN: u16 = 0x0004;

pub fn encode_startup(out: &mut Vec<u8>) {
    encode_frame(out, 0, STARTUP, |out| {
        out.extend_from_slice(&1u16.to_be_bytes());
        put_short_bytes(out, b"CQL_VERSION");
        put_short_bytes(out, b"3.0.0");
    });
}

pub fn encode_query(out: &mut Vec<u8>, text: &str) {
    encode_frame(out, 0, QUERY, |out| {
        put_bytes(out, text.as_bytes());
        out.extend_from_slice(&ONE.to_be_bytes());
        out.push(SKIP_METADATA);
    });
}

pub fn encode_prepare(out: &mut Vec<u8>, text: &str) {
    encode_frame(out, 0, PREPARE, |out| put_bytes(out, text.as_bytes()));
}

pub fn encode_execute(out: &mut Vec<u8>, stream: u16, statement: &[u8], values: &[&[u8]]) {
    encode_frame(out, stream, EXECUTE, |out| {
        put_short_bytes(out, statement);
        out.extend_from_slice(&QUORUM.to_be_bytes());
        out.push(HAS_VALUES | SKIP_METADATA);
        out.extend_from_slice(&(values.len() as u16).to_be_bytes());
        values.iter().for_each(|value| put_bytes(out, value));
    });
}

fn encode_frame(out: &mut Vec<u8>, stream: u16, opcode: u8, body: impl FnOnce(&mut Vec<u8>)) {
    let [high, low] = stream.to_be_bytes();
    out.extend_from_slice(&[REQUEST_VERSION, 0, high, low, opcode, 0, 0, 0, 0]);
    let start = out.len();
    body(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}

fn put_short_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
    out.extend_from_slice(bytes);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Returns the length of the first frame, or of its header while that is cut off.
pub fn measure_frame(input: &[u8]) -> Result<usize, BenchError> {
    if input.first().is_some_and(|&version| version != RESPONSE_VERSION) {
        return Err(BenchError::Protocol("no frame of version 4 of the CQL protocol".to_owned()));
    }
    let Some(&[.., a, b, c, d]) = input.first_chunk::<HEADER_BYTES>() else {
        return Ok(HEADER_BYTES);
    };
    match u32::from_be_bytes([a, b, c, d]) as usize {
        length @ ..=MAX_BODY_BYTES => Ok(HEADER_BYTES + length),
        length => Err(BenchError::Protocol(format!("a CQL frame of {length} bytes"))),
    }
}

pub struct Response<'a> {
    pub stream: u16,
    pub body: Body<'a>,
}

#[derive(Debug)]
pub enum Body<'a> {
    Ready,
    Authenticate,
    Error {
        code: i32,
        message: &'a str,
    },
    Void,
    /// `first_cell` is `None` without rows, and if the cell is null.
    Rows {
        count: usize,
        first_cell: Option<&'a [u8]>,
    },
    /// The result of a lightweight transaction.
    Transaction {
        is_applied: bool,
    },
    Prepared {
        id: &'a [u8],
    },
    SchemaChange,
}

impl Response<'_> {
    /// `frame` has the length that [`measure_frame`] returned.
    pub fn parse(frame: &[u8]) -> Result<Response<'_>, BenchError> {
        Reader(frame).read_response().ok_or_else(|| {
            let start = &frame[..frame.len().min(HEADER_BYTES + 8)];
            BenchError::Protocol(format!("a malformed or unsupported CQL frame, {start:02x?}"))
        })
    }
}

/// Its methods return `None` for input that is cut off or unsupported.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn read_response(&mut self) -> Option<Response<'a>> {
        let [_, flags, high, low, opcode, ..] = self.read_array::<HEADER_BYTES>()?;
        if flags == FLAG_WARNINGS {
            for _ in 0..u16::from_be_bytes(self.read_array()?) {
                self.read_short_bytes()?;
            }
        } else if flags != 0 {
            return None;
        }
        let body = match opcode {
            READY => Body::Ready,
            AUTHENTICATE => Body::Authenticate,
            ERROR => Body::Error {
                code: self.read_int()?,
                message: str::from_utf8(self.read_short_bytes()?).ok()?,
            },
            RESULT => self.read_result()?,
            _ => return None,
        };
        Some(Response { stream: u16::from_be_bytes([high, low]), body })
    }

    fn read_result(&mut self) -> Option<Body<'a>> {
        match self.read_int()? {
            1 => Some(Body::Void),
            2 => self.read_rows(),
            4 => Some(Body::Prepared { id: self.read_short_bytes()? }),
            5 => Some(Body::SchemaChange),
            _ => None,
        }
    }

    fn read_rows(&mut self) -> Option<Body<'a>> {
        let flags = self.read_int()?;
        // Only a lightweight transaction ignores SKIP_METADATA: its columns depend on its outcome.
        if flags == ROWS_OF_ONE_TABLE {
            return self.read_transaction();
        }
        if flags & !ROWS_OF_ONE_TABLE != ROWS_WITHOUT_METADATA {
            return None;
        }
        let _columns = self.read_int()?;
        let count = usize::try_from(self.read_int()?).ok()?;
        let mut first_cell = None;
        // A negative length means null.
        if count > 0
            && let Ok(length) = usize::try_from(self.read_int()?)
        {
            first_cell = Some(self.0.split_off(..length)?);
        }
        Some(Body::Rows { count, first_cell })
    }

    /// With IF EXISTS, both outcomes have one row and one column.
    fn read_transaction(&mut self) -> Option<Body<'a>> {
        let columns = self.read_int()?;
        let _keyspace = self.read_short_bytes()?;
        let _table = self.read_short_bytes()?;
        let column = (self.read_short_bytes()?, u16::from_be_bytes(self.read_array()?));
        let rows = self.read_int()?;
        let cell_bytes = self.read_int()?;
        let [cell] = self.read_array()?;
        let is_expected =
            (columns, rows, cell_bytes) == (1, 1, 1) && column == (APPLIED_NAME, BOOLEAN);
        is_expected.then_some(Body::Transaction { is_applied: cell != 0 })
    }

    fn read_short_bytes(&mut self) -> Option<&'a [u8]> {
        let length = u16::from_be_bytes(self.read_array()?);
        self.0.split_off(..usize::from(length))
    }

    fn read_int(&mut self) -> Option<i32> {
        self.read_array().map(i32::from_be_bytes)
    }

    fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}
