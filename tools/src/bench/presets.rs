//! Workloads of common applications, as their files would be.

const SESSIONS: &str = r#"
name = "sessions"
value_sizes = { 300 = 60, 2KiB = 35, 10KiB = 5 }
compressible = 50
lifetime = "30m"
distribution = "latest"
zipf = 0.6
mix = { read = 58, extend = 25, insert = 10, update = 6, delete = 1 }
"#;

const RATE_LIMITS: &str = r#"
name = "rate-limits"
value_size = 8
lifetime = "1m"
distribution = "zipfian"
zipf = 0.6
mix = { read = 10, increment = 90 }
"#;

const CARTS: &str = r#"
name = "carts"
value_size = 100
fields = 8
compressible = 50
lifetime = "7d"
mix = { read = 50, set_field = 48, delete = 2 }
"#;

const EVENTS: &str = r#"
name = "events"
value_size = 1024
compressible = 50
lifetime = "7d"
distribution = "latest"
mix = { read = 10, insert = 90 }
"#;

pub(super) fn find_preset(name: &str) -> Option<&'static str> {
    match name.to_ascii_lowercase().replace('_', "-").as_str() {
        "sessions" => Some(SESSIONS),
        "rate-limits" => Some(RATE_LIMITS),
        "carts" => Some(CARTS),
        "events" => Some(EVENTS),
        _ => None,
    }
}
