//! Settings that no longer exist. The error names the successor, which is seldom the closest name.

use toml::Value;

use super::ConfigError;
use super::names::to_variable_name;
use super::value::read_word;

/// Each name, and its successor if it has one.
const RETIRED: [(&str, Option<&str>); 10] = [
    ("cluster.address", Some("cluster.advertise_address")),
    ("cluster.key", Some("cluster.context_secret")),
    ("cluster.nodes", Some("cluster.initial_nodes")),
    ("cluster.quorum", Some("cluster.quorum_mode")),
    ("legacy.client_exceptions", None),
    ("legacy.clients", None),
    ("limits.commit_wait", Some("limits.commit_timeout")),
    ("limits.idle", Some("limits.idle_timeout")),
    ("limits.output", Some("limits.output_buffer")),
    ("memory.cache", Some("memory.block_cache")),
];

pub(super) fn list_names() -> impl Iterator<Item = &'static str> {
    RETIRED.iter().map(|(name, _)| *name)
}

/// The example file of 0.2.0 has these two lines, which ask for nothing.
pub(super) fn is_former_default(name: &str, value: &Value) -> bool {
    matches!(
        (name, read_word(value).as_str()),
        ("legacy.clients", "auto") | ("legacy.client_exceptions", "none")
    )
}

pub(super) fn refuse_name(name: &str, source: &str) -> Result<(), ConfigError> {
    let Some((_, successor)) = RETIRED.iter().find(|(old, _)| *old == name) else { return Ok(()) };
    let advice = match successor {
        Some(new) if source == to_variable_name(name) => format!("use {}", to_variable_name(new)),
        Some(new) => format!("use `{new}`"),
        None => "upgrade the clients of release 57a38a05, and remove it".to_owned(),
    };
    Err(ConfigError::Retired { origin: source.to_owned(), name: name.to_owned(), advice })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::names::find_setting;
    use crate::config::variables::apply_variables;

    #[test]
    fn retired_setting_and_variable_are_refused_with_their_successor() {
        for (name, successor) in RETIRED {
            assert!(successor.is_none_or(|new| find_setting(new, "test").is_ok()), "{name}");
            let error = Config::default().apply_file("a", &format!("{name} = '57a38a05'"));
            let text = error.unwrap_err().to_string();
            assert!(text.contains(name) && text.contains(successor.unwrap_or("remove")), "{text}");
            let variable = to_variable_name(name);
            let error =
                apply_variables(&mut Config::default(), [(variable.clone(), "7".to_owned())]);
            let text = error.unwrap_err().to_string();
            let advice = successor.map_or("remove it".to_owned(), to_variable_name);
            assert!(text.starts_with(&variable) && text.ends_with(&advice), "{text}");
        }
    }

    #[test]
    fn former_defaults_change_nothing() {
        let mut config = Config::default();
        config
            .apply_file("a", "legacy = { clients = 'auto', client_exceptions = 'none' }")
            .unwrap();
        apply_variables(&mut config, [("CORONET_LEGACY_CLIENTS".to_owned(), "auto".to_owned())])
            .unwrap();
        assert_eq!(config, Config::default());
    }
}
