//! Keeps the memory of each core on its NUMA node.
//!
//! The kernel takes a page from the node of the thread that first touches it. That suffices if the
//! allocator passes no memory between nodes, and no thread populates pages for another node.

use std::ops::Range;
use std::ptr::null_mut;

use libmimalloc_sys::mi_manage_os_memory_ex;

use super::{prefault, resident};
use crate::config::memory::read_memory_limit;
use crate::machine::Machine;
use crate::rt::log_line;

/// The allocator splits memory into arenas of 16 GiB, and has room for 160 of them.
const MAX_RESERVED_BYTES: u64 = 2 << 40;

/// Call it before the cores start.
pub(super) fn prepare_memory(core_cpus: &[usize], sized_bytes: u64) {
    resident::set_limit(sized_bytes);
    let machine = Machine::read_cpus();
    let nodes = machine.list_numa_nodes(core_cpus);
    if nodes.len() <= 1 {
        let local = machine.cpus.iter().filter(|(_, cpu)| nodes.contains(&cpu.numa_node));
        return prefault::start_thread(core_cpus, local.map(|(id, _)| *id).collect(), sized_bytes);
    }
    let bytes = read_memory_limit().min(MAX_RESERVED_BYTES) as usize / nodes.len();
    for node in nodes {
        if reserve_local_arena(node, bytes).is_none() {
            log_line(format!(
                "coronetd: cannot reserve addresses for NUMA node {node}; its cores may get slower \
                 memory of other nodes; check `ulimit -v` and `sysctl vm.overcommit_memory`"
            ));
        }
    }
}

/// Gives the allocator addresses that threads of other NUMA nodes use only as a last resort. They
/// take no memory until they are touched.
#[allow(unsafe_code)]
pub fn reserve_local_arena(numa_node: usize, bytes: usize) -> Option<Range<usize>> {
    let node = numa_node.try_into().ok()?;
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    // SAFETY: the mapping is new, writable and zeroed, as the allocator is told. Only the allocator
    // uses it, and it is never unmapped.
    unsafe {
        let start = libc::mmap(null_mut(), bytes, access, kind, -1, 0);
        if start == libc::MAP_FAILED {
            return None;
        }
        // Fails on kernels without huge pages.
        libc::madvise(start, bytes, libc::MADV_HUGEPAGE);
        mi_manage_os_memory_ex(start, bytes, true, false, true, node, false, null_mut())
            .then(|| start.addr()..start.addr() + bytes)
    }
}
