//! The `coronet` command.

fn main() -> std::process::ExitCode {
    coronet_tools::cli::main()
}

/// The generators of `bench` are measured with the allocator of the server.
#[global_allocator]
static ALLOCATOR: coronet_server::daemon::Allocator = coronet_server::daemon::Allocator;
