//! Text that people write and read, for nodes, clients and tools alike.
//!
//! Files are decoded as editors save them, but an encoding is never guessed. Keys and values are
//! shown as they were written, except for what a terminal would act on or hide. Figures are rounded,
//! so output for programs does not use them.

mod decode;
mod escape;
mod figures;
mod key;
mod size;
mod time;

pub use decode::{decode_text, explain_syntax_error, find_line_number, read_lines, read_text};
pub use escape::{
    decode_percent, escape_bytes, escape_controls, escape_html, escape_start, has_controls,
};
pub use figures::format_count;
pub use key::{KeyExcerpt, KeyMask, MaskedKey};
pub use size::{format_bytes, format_size_setting, parse_size};
pub use time::{
    format_duration, format_millis_setting, parse_duration, parse_lifetime, parse_seconds,
    parse_time, to_expiry_time,
};
