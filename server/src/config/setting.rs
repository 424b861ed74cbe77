//! One setting: its parser, default and help text.

use toml::Value;

use super::Config;

/// Shown instead of a secret.
const HIDDEN: &str = "(hidden)";

/// The default of a setting whose value the node chooses.
pub(super) const AUTO: &str = "auto";

/// Stores a value in its field or returns what is expected.
type Setter = fn(&mut Config, &Value) -> Result<(), String>;

pub(super) struct Setting {
    pub name: &'static str,
    pub set: Setter,
    pub help: &'static str,
    /// A valid value, written as in an environment variable.
    pub sample: &'static str,
    /// `sample` applies unless the operator gives another value.
    pub has_default: bool,
    /// The value from which the node starts to choose, if the default is [`AUTO`].
    pub base: Option<&'static str>,
    pub is_live: bool,
    is_secret: bool,
}

impl Setting {
    pub const fn new(name: &'static str, set: Setter) -> Self {
        Setting {
            name,
            set,
            help: "",
            sample: "",
            has_default: false,
            base: None,
            is_live: false,
            is_secret: false,
        }
    }

    /// A test checks that `sample` agrees with [`Config::default`].
    pub const fn default(self, sample: &'static str) -> Self {
        Setting { sample, has_default: true, ..self }
    }

    /// For a default that depends on the machine or on the clients.
    pub const fn auto(self, base: &'static str) -> Self {
        Setting { base: Some(base), ..self.default(AUTO) }
    }

    /// Sets the sample value of a setting that is unset by default.
    pub const fn example(self, sample: &'static str) -> Self {
        Setting { sample, ..self }
    }

    pub const fn help(self, help: &'static str) -> Self {
        Setting { help, ..self }
    }

    /// The setting is part of [`Config::live_settings`], so it can change while the node runs.
    pub const fn live(self) -> Self {
        Setting { is_live: true, ..self }
    }

    /// The value appears in no report and no error.
    pub const fn secret(self) -> Self {
        Setting { is_secret: true, ..self }
    }

    pub fn format_value(&self, value: &Value) -> String {
        match value {
            _ if self.is_secret => HIDDEN.to_owned(),
            Value::String(text) if !text.is_empty() => text.escape_debug().to_string(),
            other => other.to_string(),
        }
    }
}
