//! Replies of the measured servers: an echo, or frames of fixed size.

#[derive(Clone)]
pub enum Responder {
    /// Returns every byte.
    Echo,
    /// Returns `reply` for every `request_bytes` of input.
    Fixed { request_bytes: usize, reply: Vec<u8> },
}

impl Responder {
    /// A `request_bytes` of 0 selects the echo.
    pub fn new(request_bytes: usize, reply_bytes: usize) -> Self {
        match request_bytes {
            0 => Responder::Echo,
            _ => Responder::Fixed { request_bytes, reply: vec![7; reply_bytes] },
        }
    }

    /// Appends the replies for `input` to `output`. `partial` counts the bytes of the connection's
    /// unfinished request.
    pub fn respond(&self, partial: &mut usize, input: &[u8], output: &mut Vec<u8>) {
        match self {
            Responder::Echo => output.extend_from_slice(input),
            Responder::Fixed { request_bytes, reply } => {
                *partial += input.len();
                while *partial >= *request_bytes {
                    *partial -= request_bytes;
                    output.extend_from_slice(reply);
                }
            }
        }
    }
}

/// Returns `default` if argument `n` is missing or not a number.
pub fn parse_argument(n: usize, default: usize) -> usize {
    std::env::args().nth(n).and_then(|text| text.parse().ok()).unwrap_or(default)
}
