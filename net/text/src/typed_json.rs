//! Typed values in JSON, for HTTP and the command line.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use coronet_model::data_types::TypedValue;
use serde::Serialize;
use serde_json::Value;

/// A counter is a number, a register a string, a set an array, a map an object.
#[derive(Debug, Serialize)]
pub struct TypedJson {
    #[serde(rename = "type")]
    pub data_type: &'static str,
    pub value: Value,
    /// `base64` for all strings and field names, if one of them is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<&'static str>,
}

impl From<&TypedValue> for TypedJson {
    fn from(typed: &TypedValue) -> Self {
        let text = convert_value(typed, |bytes| String::from_utf8(bytes.to_vec()).ok());
        let encoding = text.is_none().then_some("base64");
        let value = text.or_else(|| convert_value(typed, |bytes| Some(STANDARD.encode(bytes))));
        TypedJson {
            data_type: typed.data_type().name(),
            value: value.unwrap_or_default(),
            encoding,
        }
    }
}

fn convert_value(typed: &TypedValue, to_string: fn(&[u8]) -> Option<String>) -> Option<Value> {
    match typed {
        TypedValue::Counter(count) => Some((*count).into()),
        TypedValue::Register(bytes) => to_string(bytes).map(Value::String),
        TypedValue::Set(members) => members.iter().map(|member| to_string(member)).collect(),
        TypedValue::Map(fields) => fields
            .iter()
            .map(|(name, value)| Some((to_string(name)?, convert_value(value, to_string)?)))
            .collect(),
    }
}
