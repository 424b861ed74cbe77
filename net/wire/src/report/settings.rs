//! The settings of a node, as `coronet config get` shows them.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingStatus {
    pub name: String,
    /// `None` if the setting is unset. Secrets are hidden.
    pub value: Option<String>,
    /// `default`, or the file, variable, command or limit of the machine that gave the value.
    pub source: String,
    /// Whether the operator can change the setting while the node runs.
    pub live: bool,
}

impl SettingStatus {
    pub fn encode_list(settings: &[SettingStatus]) -> String {
        // Strings and booleans can always be encoded.
        serde_json::to_string(settings).unwrap_or_default()
    }
}

/// One line of `coronet config get`, in aligned columns.
impl fmt::Display for SettingStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value.as_deref().unwrap_or("-");
        let live = if self.live { "live" } else { "" };
        write!(f, "{:<30} {live:<5} {value:<28} {}", self.name, self.source)
    }
}
