//! Methods of release 57a38a05 that have no successor with the same signature.

use crate::FrameWriter;
use crate::frame::HEADER_BYTES;

impl FrameWriter<'_> {
    #[deprecated(note = "drop the writer and start another frame")]
    pub fn clear_body(&mut self) {
        self.out.truncate(self.start + HEADER_BYTES);
    }
}
