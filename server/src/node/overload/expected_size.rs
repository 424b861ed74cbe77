//! Estimates the size of the next response from earlier ones.

/// Size of the largest recent response; falls by 1/16 with each smaller one.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedSize(usize);

impl Default for ExpectedSize {
    /// Starts at 1 MiB, because the first responses may be large.
    fn default() -> Self {
        ExpectedSize(1 << 20)
    }
}

impl ExpectedSize {
    pub fn bytes(self) -> usize {
        self.0
    }

    pub fn record(&mut self, bytes: usize) {
        self.0 = (self.0 - self.0 / 16).max(bytes);
    }
}
