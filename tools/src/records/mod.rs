//! Import and export: keys with their values, as JSON Lines or CSV, and from Redis.
//!
//! A *record* is one key with all its values. Both file formats have the same named *fields*, so
//! one module converts between fields and records, and a format only finds the fields.
//!
//! * **Import**: a thread reads the source (`lines`, then `json_file`, `csv` or `foreign`; or
//!   `redis_source`) into a `queue` that is bounded in records and bytes. `import` keeps many records
//!   in flight, and `store` writes each in one request, or lets `compare` check it.
//! * **Export**: lists the keys, reads them in batches, and appends them to an `output`.
//!
//! Invariants: a record replaces its key, so an import can be repeated; a *guarded* import stops
//! before it changes a key that has a value. Records of one key are applied in their order. Whatever
//! is not stored is reported, and is no success. An unfinished export has no name, is empty, or ends
//! within a record.

mod args;
mod clock;
mod compare;
mod csv;
mod document;
mod export;
mod fields;
mod foreign;
mod import;
mod json;
mod json_file;
mod keyspace;
mod lifetime;
mod lines;
mod names;
mod outcome;
mod output;
mod progress;
mod queue;
mod record;
mod redis_source;
mod repeats;
mod source;
mod spreadsheet;
mod store;

pub use args::{ExportArgs, ImportArgs};
pub use export::export_keys;
pub use import::{find_replaced_key, has_keys, import_keys};
