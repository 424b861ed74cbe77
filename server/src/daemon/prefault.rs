//! Populates memory with huge pages before it is needed.
//!
//! The kernel clears a page when a core first touches it, while all requests of that core wait: for
//! a huge page 0.1 ms on bare metal, but 6 ms on a virtual machine whose host has to find the
//! memory. Without huge pages, reads from a large cache take a third longer. Therefore cores get
//! small pages on first touch, and a helper thread populates huge pages ahead of the allocator
//! (`docs/decisions/0016-prefaulted-memory.md`).

use std::io;
use std::ops::Range;
use std::time::Duration;

use super::allocator::bytes_in_use;
use crate::config::memory::read_memory_limit;
use crate::rt::{give_way, spawn_helper_among};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Prefaulting starts at 32 MiB in use, so that tools, tests and empty nodes skip it.
const MIN_USED_BYTES: usize = 32 << 20;
/// Bytes to populate beyond 9/8 of the memory in use. The allocator starts a segment of 32 MiB per
/// size class, and writes at full speed take 100 MiB per second.
const RESERVE_BYTES: usize = 256 << 20;
/// At most 1/8 of the memory that the process may still use is populated ahead, which leaves room
/// in small containers.
const RESERVE_DIVISOR: usize = 8;
/// So much of what the sizing rule gives is left to first touches: the program, stacks, and what the
/// allocator places beyond the populated range.
const UNPOPULATED_BYTES: usize = 384 << 20;
/// Pages are populated one huge page at a time.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// Above the 3 ms that the scheduler gives a thread at most, and about the time of one huge page.
const SLICE_NANOS: u64 = 6_000_000;
/// The allocator maps arenas of at least 1 GiB; smaller mappings belong to something else.
const MIN_ARENA_BYTES: usize = 512 << 20;

/// `local_cpus` are those of the cores' NUMA node, and `sized_bytes` what the sizing rule gives the
/// process. If the thread cannot start, pages are populated on first touch.
pub(super) fn start_thread(core_cpus: &[usize], local_cpus: Vec<usize>, sized_bytes: u64) {
    let mut arenas = Vec::new();
    if find_new_arenas(&mut arenas).is_some() {
        let populate = move || {
            let _ = lengthen_slice();
            populate_ahead(arenas, sized_bytes);
        };
        let _ = spawn_helper_among("prefault", local_cpus, core_cpus, populate);
    }
}

/// Since Linux 6.12, a thread that wakes up preempts one with a longer time slice. Otherwise a core on
/// this CPU waits until the kernel has cleared a whole huge page.
#[allow(unsafe_code)]
fn lengthen_slice() -> io::Result<()> {
    let attributes = libc::sched_attr { sched_runtime: SLICE_NANOS, ..read_scheduling()? };
    // SAFETY: the structure names its own size, and outlives the call.
    let status = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[allow(unsafe_code)]
fn read_scheduling() -> io::Result<libc::sched_attr> {
    // SAFETY: plain data, for which all zeros is valid.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of_val(&attributes);
    // SAFETY: the kernel writes at most `size` bytes.
    let status = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    if status == 0 { Ok(attributes) } else { Err(io::Error::last_os_error()) }
}

fn populate_ahead(mut arenas: Vec<Arena>, sized_bytes: u64) -> Option<()> {
    let [limit, sized] =
        [read_memory_limit(), sized_bytes].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    let mut last_used = 0;
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        let used = bytes_in_use();
        let mut missing = compute_target_bytes(used, limit, sized);
        // The memory in use has not grown.
        if missing == 0 || used.abs_diff(last_used) < HUGE_PAGE_BYTES {
            continue;
        }
        last_used = used;
        find_new_arenas(&mut arenas)?;
        for arena in &mut arenas {
            missing = missing.saturating_sub(arena.populated);
            while missing > 0 && arena.populated < arena.range.len() {
                missing = missing.saturating_sub(arena.populate_next()?);
                give_way();
            }
        }
    }
}

/// Adds new arenas and disables huge pages in them until they are populated.
fn find_new_arenas(arenas: &mut Vec<Arena>) -> Option<()> {
    let maps = std::fs::read_to_string("/proc/self/maps").ok()?;
    let known = arenas.len();
    add_arenas(arenas, &maps);
    // Fails on kernels without huge pages.
    arenas[known..].iter().for_each(|new| _ = try_advise(&new.range, libc::MADV_NOHUGEPAGE));
    Some(())
}

/// Bytes that should be populated when `in_use` of `limit` bytes are in use.
fn compute_target_bytes(in_use: usize, limit: usize, sized: usize) -> usize {
    if in_use < MIN_USED_BYTES {
        return 0;
    }
    let ahead = (in_use / 8 + RESERVE_BYTES).min(limit.saturating_sub(in_use) / RESERVE_DIVISOR);
    (in_use + ahead).min(sized.saturating_sub(UNPOPULATED_BYTES))
}

/// A memory range of the allocator, which uses it from the lowest address up.
#[derive(Debug, PartialEq, Eq)]
struct Arena {
    range: Range<usize>,
    /// Populated bytes from the start.
    populated: usize,
}

impl Arena {
    /// Populates the next pages and returns their size in bytes, `None` if the kernel refuses.
    fn populate_next(&mut self) -> Option<usize> {
        let from = self.range.start + self.populated;
        let to = ((from + HUGE_PAGE_BYTES) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES).min(self.range.end);
        // Fails on kernels without huge pages; small pages are populated then.
        let _ = try_advise(&(from..to), libc::MADV_HUGEPAGE);
        self.populated += to - from;
        try_advise(&(from..to), libc::MADV_POPULATE_WRITE).then_some(to - from)
    }
}

/// Returns whether the kernel accepted the advice.
#[allow(unsafe_code)]
fn try_advise(range: &Range<usize>, advice: libc::c_int) -> bool {
    // SAFETY: the advice used here chooses the page size and populates pages; no byte changes. The
    // kernel refuses ranges that are not mapped.
    unsafe { libc::madvise(range.start as *mut libc::c_void, range.len(), advice) == 0 }
}

/// Adds the arenas found in `maps` that are not known yet. The kernel merges adjacent mappings, so
/// only the parts outside known arenas count.
fn add_arenas(arenas: &mut Vec<Arena>, maps: &str) {
    for mapping in maps.lines().filter_map(parse_arena) {
        let mut from = mapping.start;
        let mut known: Vec<Range<usize>> = arenas.iter().map(|known| known.range.clone()).collect();
        known.sort_unstable_by_key(|known| known.start);
        known.push(mapping.end..mapping.end);
        for known in known.iter().filter(|known| known.end > mapping.start) {
            if known.start.min(mapping.end).saturating_sub(from) >= MIN_ARENA_BYTES {
                arenas.push(Arena { range: from..known.start.min(mapping.end), populated: 0 });
            }
            from = from.max(known.end);
        }
    }
}

/// Parses a line of `/proc/self/maps`. Arenas are large, anonymous and private.
fn parse_arena(line: &str) -> Option<Range<usize>> {
    let mut fields = line.split_ascii_whitespace();
    let (from, to) = fields.next()?.split_once('-')?;
    let from = usize::from_str_radix(from, 16).ok()?;
    let to = usize::from_str_radix(to, 16).ok()?;
    let private = fields.next()? == "rw-p";
    let anonymous = fields.nth(2)? == "0" && fields.next().is_none();
    (private && anonymous && to.checked_sub(from)? >= MIN_ARENA_BYTES).then_some(from..to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_zero_below_the_minimum_and_ahead_above_it() {
        let target_for = |in_use| compute_target_bytes(in_use, 1 << 40, 1 << 40);
        assert_eq!((target_for(0), target_for(MIN_USED_BYTES - 1)), (0, 0));
        assert_eq!(target_for(1 << 30), (1 << 30) + (1 << 27) + RESERVE_BYTES);
    }

    #[test]
    fn small_memory_limit_bounds_the_target() {
        const MIB: usize = 1 << 20;
        let target_for = |in_use| compute_target_bytes(in_use * MIB, 1024 * MIB, 1 << 40) / MIB;
        assert_eq!(
            [target_for(64), target_for(512), target_for(960), target_for(1100)],
            [184, 576, 968, 1100]
        );
    }

    #[test]
    fn reserve_stays_within_the_sizing_rule_on_a_large_machine() {
        let target_for = |mib: usize| compute_target_bytes(mib << 20, 1 << 40, 1408 << 20) >> 20;
        assert_eq!([256, 800, 1030].map(target_for), [544, 1024, 1024]);
    }

    #[test]
    fn longer_slice_changes_no_priority() {
        let before = read_scheduling().unwrap();
        lengthen_slice().unwrap();
        let after = read_scheduling().unwrap();
        assert_eq!(
            (after.sched_policy, after.sched_nice),
            (before.sched_policy, before.sched_nice)
        );
        // Older kernels report no slice.
        assert_eq!(after.sched_runtime, if before.sched_runtime == 0 { 0 } else { SLICE_NANOS });
    }

    const SAMPLE_MAPS: &str = "\
55a0c0000000-55a0c4000000 rw-p 00000000 00:00 0                          [heap]
20000000000-20040000000 rw-p 00000000 00:00 0
7f0000000000-7f0040000000 rw-p 00000000 08:01 77                         /a/file
7f1000000000-7f1040000000 ---p 00000000 00:00 0
7f2000000000-7f2001000000 rw-p 00000000 00:00 0
";

    #[test]
    fn arenas_are_large_anonymous_mappings() {
        let mut arenas = Vec::new();
        add_arenas(&mut arenas, SAMPLE_MAPS);
        assert_eq!(arenas, [Arena { range: 0x200_0000_0000..0x200_4000_0000, populated: 0 }]);
        arenas[0].populated = HUGE_PAGE_BYTES;
        add_arenas(&mut arenas, SAMPLE_MAPS);
        assert_eq!(arenas.len(), 1);
        // Two new arenas, below and above, which the kernel shows as one mapping with the first.
        add_arenas(&mut arenas, "1ffc0000000-20080000000 rw-p 00000000 00:00 0");
        let ranges: Vec<_> =
            arenas.iter().map(|arena| (arena.range.clone(), arena.populated)).collect();
        let known = (0x200_0000_0000..0x200_4000_0000, HUGE_PAGE_BYTES);
        let below = (0x1ff_c000_0000..0x200_0000_0000, 0);
        assert_eq!(ranges, [known, below, (0x200_4000_0000..0x200_8000_0000, 0)]);
    }

    #[test]
    #[allow(unsafe_code)]
    fn pages_are_populated_before_first_touch() {
        let size = 4 * HUGE_PAGE_BYTES;
        // SAFETY: a new mapping, unmapped after its last use.
        let start = unsafe {
            let access = libc::PROT_READ | libc::PROT_WRITE;
            let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
            libc::mmap(std::ptr::null_mut(), size, access, kind, -1, 0)
        };
        assert_ne!(start, libc::MAP_FAILED);
        let present = || {
            let mut pages = vec![0_u8; size / 4096];
            // SAFETY: the mapping exists, and `pages` has a byte for each of its pages.
            assert_eq!(unsafe { libc::mincore(start, size, pages.as_mut_ptr()) }, 0);
            pages.iter().filter(|page| **page & 1 == 1).count() * 4096
        };
        assert_eq!(present(), 0);
        let mut arena = Arena { range: start as usize..start as usize + size, populated: 0 };
        let made = arena.populate_next().unwrap();
        assert_eq!((arena.populated, made <= HUGE_PAGE_BYTES && made > 0), (made, true));
        assert!(present() >= made && present() < size, "{}", present());
        while arena.populated < size {
            arena.populate_next().unwrap();
        }
        assert_eq!(present(), size);
        // SAFETY: nothing uses the mapping after this.
        unsafe { libc::munmap(start, size) };
        arena.populated = 0;
        assert_eq!(arena.populate_next(), None, "the kernel refuses what is not mapped");
    }
}
