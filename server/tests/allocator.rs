//! The daemon's allocator options. A test program of its own, because they apply to the whole
//! process.
#![allow(clippy::unwrap_used)]

use clap::Parser;
use coronet_server::daemon::{self, Cli};
use libmimalloc_sys::{mi_option_get, mi_option_purge_delay};

/// Negative if unused memory is retained.
#[allow(unsafe_code)]
fn read_purge_delay() -> std::ffi::c_long {
    // SAFETY: the option exists, and no other test of this program changes options.
    unsafe { mi_option_get(mi_option_purge_delay) }
}

#[test]
fn daemon_disables_purging() {
    assert!(read_purge_delay() >= 0, "purging is disabled already; is MIMALLOC_PURGE_DELAY set?");
    let ended = daemon::main(Cli::parse_from(["coronetd", "check-config", "/does/not/exist"]));
    assert_eq!(format!("{ended:?}"), format!("{:?}", std::process::ExitCode::from(64)));
    assert_eq!(read_purge_delay(), -1);
}

#[test]
#[allow(unsafe_code)]
fn thread_takes_memory_of_another_numa_node_only_when_its_own_is_used_up() {
    let machine = coronet_server::machine::Machine::read("/".as_ref(), None);
    let cpus = coronet_server::rt::CoresConfig::first(1);
    let node = machine.cpu(cpus.cpus[0]).numa_node;
    let arenas =
        [node + 1, node, node + 2].map(|it| daemon::reserve_local_arena(it, 1 << 30).unwrap());
    // SAFETY: the blocks are never accessed.
    let allocate = |()| unsafe { libmimalloc_sys::mi_malloc(16 << 20).addr() };
    let core =
        coronet_server::rt::executor::start(&cpus, move |_| async move { [(); 150].map(allocate) });
    let blocks = core.unwrap().join().pop().unwrap().unwrap();
    let used = blocks.iter().filter_map(|block| arenas.iter().position(|it| it.contains(block)));
    let used: Vec<_> = used.collect();
    assert!(used[..24] == [1; 24] && used.last() != Some(&1), "{used:?}");
}
