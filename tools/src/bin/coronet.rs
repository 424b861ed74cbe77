//! The `coronet` command.

fn main() -> std::process::ExitCode {
    coronet_tools::cli::main()
}

/// Simulated nodes allocate like real ones.
#[global_allocator]
static ALLOCATOR: coronet_server::daemon::Allocator = coronet_server::daemon::Allocator;
