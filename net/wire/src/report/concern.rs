//! What needs a person: the member `concerns` of a status.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Concern {
    /// A fixed word for scripts, such as `disk_full`; `docs/operating/MONITORING.md` lists them.
    pub kind: String,
    /// What is wrong, and what to do.
    pub text: String,
}

impl Concern {
    pub fn new(kind: &str, text: impl Into<String>) -> Self {
        Concern { kind: kind.to_owned(), text: text.into() }
    }
}
