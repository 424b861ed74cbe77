#[path = "examples/ring/copysets.run.rs"]
mod copysets;
#[path = "examples/ring/placement_table.run.rs"]
mod placement_table;
#[path = "examples/net/cache_invalidation.run.rs"]
mod cache_invalidation;
#[path = "examples/net/lease.run.rs"]
mod lease;
#[path = "examples/net/merge_function.run.rs"]
mod merge_function;
#[path = "examples/net/shopping_cart.run.rs"]
mod shopping_cart;
#[path = "examples/server/bare_echo.run.rs"]
mod bare_echo;
#[path = "examples/server/bare_responder.run.rs"]
mod bare_responder;
#[path = "examples/server/echo_load.run.rs"]
mod echo_load;
#[path = "examples/server/rt_echo.run.rs"]
mod rt_echo;
#[path = "client.rs"]
mod client;
#[path = "engine.rs"]
mod engine;
#[path = "doc_examples.rs"]
mod doc_examples;
pub const PROGRAMS: &[(&str, fn() -> std::process::ExitCode)] = &[
    ("copysets", copysets::run_main),
    ("placement_table", placement_table::run_main),
    ("cache_invalidation", cache_invalidation::run_main),
    ("lease", lease::run_main),
    ("merge_function", merge_function::run_main),
    ("shopping_cart", shopping_cart::run_main),
    ("bare_echo", bare_echo::run_main),
    ("bare_responder", bare_responder::run_main),
    ("echo_load", echo_load::run_main),
    ("rt_echo", rt_echo::run_main),
    ("client", client::run_main),
    ("engine", engine::run_main),
    ("doc_examples", doc_examples::run_main),
];
#[cfg(not(feature = "release-57a38a05"))]
mod api;
