//! Keys, figures and times as people write and read them, for nodes and tools.
//!
//! Keys and values are shown as they were written, except for what a terminal would act on or hide.
//! Figures are rounded, so output for programs does not use them.

mod escape;
mod figures;
mod key;
mod size;
mod time;
mod typed_json;

pub use escape::{
    decode_percent, escape_bytes, escape_controls, escape_html, escape_start, has_controls,
};
pub use figures::format_count;
pub use key::{KeyExcerpt, KeyMask, MaskedKey};
pub use size::{format_bytes, format_size_setting, parse_size};
pub use time::{
    format_duration, format_millis_setting, parse_duration, parse_lifetime, parse_seconds,
    parse_time,
};
pub use typed_json::TypedJson;
