//! The files that the tools of other stores write.
//!
//! A dump of Redis has keys with types, which `redis` translates into fields. Cassandra and
//! DynamoDB have rows: `cassandra` and `dynamodb` undo the notation of each cell, and `table`
//! chooses the key, the value and the lifetime among the columns. What a file leaves unclear is
//! in one option, the `description`: each error about a table prints it with the missing word.

pub mod cassandra;
mod description;
pub mod dynamodb;
mod redis;
mod table;
pub mod table_csv;

pub use description::{Description, Exporter};
pub use redis::{RedisDump, describe_missing_type, is_missing_type};
pub use table::Table;

use super::json;

/// The content of a column in one row.
enum Datum {
    Null,
    Text(String),
    /// Text, or a blob in the notation of the exporter: the file does not say.
    Untyped(String),
    /// A number, truth value, list or document.
    Json(String),
    Base64(String),
    /// A set or map, in the JSON of a record.
    Typed {
        type_name: &'static str,
        encoding: &'static str,
        json: String,
    },
}

type Columns = Vec<(String, Datum)>;

enum Refusal {
    Row(String),
    /// The description lacks something, without which further rows would be misread.
    File(String),
}

impl From<String> for Refusal {
    fn from(cause: String) -> Self {
        Refusal::Row(cause)
    }
}

impl Datum {
    fn as_text(&self) -> Option<&str> {
        match self {
            Datum::Null => None,
            Datum::Text(text) | Datum::Untyped(text) | Datum::Json(text) | Datum::Base64(text) => {
                Some(text)
            }
            Datum::Typed { json, .. } => Some(json),
        }
    }

    fn to_json(&self) -> String {
        match self {
            Datum::Null => "null".to_owned(),
            Datum::Text(text) | Datum::Untyped(text) | Datum::Base64(text) => {
                json::format_string(text)
            }
            Datum::Json(json) | Datum::Typed { json, .. } => json.clone(),
        }
    }
}
