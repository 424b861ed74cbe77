//! The memory that holds a block.

use crate::env::AlignedBuf;
use std::ops::Deref;
use std::rc::Rc;

#[derive(Debug)]
pub(crate) enum BlockMemory {
    /// The buffer of a read, which may hold several blocks.
    Pages(AlignedBuf),
    /// A copy for the cache: a small block would leave much of its last page unused.
    Exact(Box<[u8]>),
}

impl BlockMemory {
    pub fn share(buf: AlignedBuf) -> Rc<Self> {
        Rc::new(BlockMemory::Pages(buf))
    }

    pub fn copy_of(bytes: &[u8]) -> Rc<Self> {
        Rc::new(BlockMemory::Exact(bytes.into()))
    }

    pub fn capacity(&self) -> usize {
        match self {
            BlockMemory::Pages(buf) => buf.capacity(),
            BlockMemory::Exact(bytes) => bytes.len(),
        }
    }
}

impl Deref for BlockMemory {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            BlockMemory::Pages(buf) => buf,
            BlockMemory::Exact(bytes) => bytes,
        }
    }
}
