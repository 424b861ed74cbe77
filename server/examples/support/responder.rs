//! Replies of the measured servers: an echo, or frames of fixed size.

#[derive(Clone)]
pub enum Responder {
    /// Returns every byte.
    Echo,
    /// Returns `reply` for every `request` bytes.
    Fixed { request: usize, reply: Vec<u8> },
}

impl Responder {
    /// Sizes are in bytes; a `request` of 0 selects the echo.
    pub fn new(request: usize, reply: usize) -> Self {
        match request {
            0 => Responder::Echo,
            request => Responder::Fixed { request, reply: vec![7; reply] },
        }
    }

    /// Appends the reply to `bytes`. `partial` counts the bytes of the connection's unfinished
    /// request.
    pub fn respond(&self, partial: &mut usize, bytes: &[u8], output: &mut Vec<u8>) {
        match self {
            Responder::Echo => output.extend_from_slice(bytes),
            Responder::Fixed { request, reply } => {
                *partial += bytes.len();
                while *partial >= *request {
                    *partial -= request;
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
