#[path = "examples/ring/placement_table.run.rs"]
mod placement_table;
#[path = "examples/net/shopping_cart.run.rs"]
mod shopping_cart;
#[path = "examples/server/bare_echo.run.rs"]
mod bare_echo;
#[path = "examples/server/bare_responder.run.rs"]
mod bare_responder;
#[path = "examples/server/echo_load.run.rs"]
mod echo_load;
// The adapted copy says `client_listener` for `listener`.
#[cfg_attr(feature = "release-57a38a05", path = "examples/server/rt_echo.run.rs")]
#[cfg_attr(not(feature = "release-57a38a05"), path = "examples/server/rt_echo.adapted.rs")]
mod rt_echo;
#[path = "client.rs"]
mod client;
#[path = "engine.rs"]
mod engine;
#[path = "doc_examples.rs"]
mod doc_examples;
pub const PROGRAMS: &[(&str, fn() -> std::process::ExitCode)] = &[
    ("placement_table", placement_table::run_main),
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
