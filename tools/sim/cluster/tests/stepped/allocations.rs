//! Allocations per request: a measure of cost that is the same on every machine.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use coronet_net::Status;
use coronet_net::codec::{PutBody, Request};
use mimalloc::MiMalloc;

use crate::stepped::support::{Conn, TestNode, parse_replies};

/// Requests that arrive together, as from a client that pipelines them.
const PIPELINE_DEPTH: usize = 16;
const ROUNDS: usize = 64;

thread_local! {
    /// Per thread, because other tests run at the same time.
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

/// Counts for the allocator of the programs: simulated disks and networks allocate for every operation.
struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: all calls go to that allocator unchanged; counting neither allocates nor panics.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Allocations per request from its bytes to those of its reply, without the work of other tasks.
fn count_allocations(
    node: &TestNode,
    conn: &Conn<'_>,
    request: &Request<'_>,
    status: Status,
) -> f64 {
    count_per_request(node, conn, &conn.encode(request, PIPELINE_DEPTH), |output| {
        let statuses: Vec<_> = parse_replies(output).iter().map(|reply| reply.status()).collect();
        assert_eq!(statuses, [status; PIPELINE_DEPTH]);
    })
}

fn count_per_request(node: &TestNode, conn: &Conn<'_>, input: &[u8], check: impl Fn(&[u8])) -> f64 {
    let mut output = Vec::new();
    let mut run_round = || {
        let before = ALLOCATIONS.get();
        conn.send_bytes(input);
        let received = ALLOCATIONS.get() - before;
        node.settle();
        output.clear();
        let before = ALLOCATIONS.get();
        while conn.core().next_dirty().is_some() {
            conn.core().take_output(conn.id, &mut output);
        }
        let sent = ALLOCATIONS.get() - before;
        check(&output);
        received + sent
    };
    // Buffers grow and the row cache admits the key.
    for _ in 0..ROUNDS {
        run_round();
    }
    let allocations: usize = (0..ROUNDS).map(|_| run_round()).sum();
    allocations as f64 / (ROUNDS * PIPELINE_DEPTH) as f64
}

#[test]
fn get_from_memory_allocates_nothing() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    conn.put(b"present", &[1; 1024]);
    assert_eq!(count_allocations(&node, &conn, &Request::Get { key: b"present" }, Status::Ok), 0.0);
    let absent = Request::Get { key: b"absent" };
    assert_eq!(count_allocations(&node, &conn, &absent, Status::NotFound), 0.0);
}

#[test]
fn get_over_resp_allocates_nothing() {
    let node = TestNode::new(1);
    let value = "v".repeat(1024);
    node.connect_client(0).put(b"k", value.as_bytes());
    let conn = node.connect_redis(0);
    let input = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(PIPELINE_DEPTH);
    let replies = format!("$1024\r\n{value}\r\n").repeat(PIPELINE_DEPTH);
    let check = |output: &[u8]| assert_eq!(output, replies.as_bytes());
    assert_eq!(count_per_request(&node, &conn, &input, check), 0.0);
}

#[test]
fn put_allocates_only_per_commit_group() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    let put = Request::Put(PutBody { key: b"k", context: b"", value: &[1; 16] });
    let allocations = count_allocations(&node, &conn, &put, Status::Ok);
    assert!((0.01..0.3).contains(&allocations), "{allocations} allocations per PUT");
}
