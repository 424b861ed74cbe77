//! The space that a directory retains, so that `backup rm` can write its lock on a full disk.
//!
//! The store does not list names that end with `#` and a number, so no release takes these files
//! for locks.

use std::fs;
use std::io;
use std::path::Path;

/// Prevents the removal of the empty directory, whose creation needs a block.
const ANCHOR_PATH: &str = "locks/anchor#0";
/// For file systems that need free space or an inode for an empty file.
const RESERVE_PATH: &str = "locks/reserve#0";
const RESERVE_BYTES: usize = 1 << 20;

pub fn create_reserve(root: &Path) -> io::Result<()> {
    if fs::metadata(root.join(RESERVE_PATH)).is_ok_and(|file| file.len() == RESERVE_BYTES as u64) {
        return Ok(());
    }
    fs::create_dir_all(root.join("locks"))?;
    fs::write(root.join(ANCHOR_PATH), [])?;
    // Zeros take no space on a file system that compresses.
    let mut bytes = vec![0; RESERVE_BYTES];
    aws_lc_rs::rand::fill(&mut bytes).map_err(io::Error::other)?;
    fs::write(root.join(RESERVE_PATH), bytes)
}

pub fn release_reserve(root: &Path) -> io::Result<()> {
    fs::remove_file(root.join(RESERVE_PATH))?;
    fs::File::open(root.join("locks"))?.sync_all()
}
