//! The settings in effect: where each value comes from, and changes while the node runs.

use coronet_net::report::SettingStatus;
use coronet_ring::rpc::Durability;
use toml::Value;

use super::names::find_setting;
use super::setting::{AUTO, Setting};
use super::settings::SETTINGS;
use super::{Config, ConfigError, retired};
use crate::node::LiveSettings;

const LIVE_SOURCE: &str = "coronet config set";

/// A value that replaces the default of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Override {
    /// The value as the operator wrote it; secrets are hidden.
    value: String,
    source: String,
}

impl Config {
    /// `source` names the file, variable or command in errors and reports.
    pub(super) fn set(
        &mut self,
        name: &str,
        value: &Value,
        source: &str,
    ) -> Result<(), ConfigError> {
        if retired::is_former_default(name, value) {
            return Ok(());
        }
        let setting = find_setting(name, source)?;
        let is_auto = value.as_str().is_some_and(|it| it.eq_ignore_ascii_case(AUTO));
        let base = setting.base.filter(|_| is_auto).map(Value::from);
        (setting.set)(self, base.as_ref().unwrap_or(value)).map_err(|expected| {
            ConfigError::Invalid {
                origin: source.to_owned(),
                name: name.to_owned(),
                expected: expected + if setting.base.is_some() { r#", or "auto""# } else { "" },
                found: setting.format_value(value),
            }
        })?;
        let given = Override { value: setting.format_value(value), source: source.to_owned() };
        match base {
            Some(_) => self.overrides.remove(setting.name),
            None => self.overrides.insert(setting.name, given),
        };
        Ok(())
    }

    /// Whether the setting has been given another value than its default.
    pub(crate) fn is_chosen(&self, name: &str) -> bool {
        let is_default = |value| {
            SETTINGS.iter().any(|it| it.name == name && it.has_default && it.sample == value)
        };
        self.overrides.get(name).is_some_and(|given| !is_default(given.value.as_str()))
    }

    /// Changes a live setting. An error leaves all settings as they were.
    pub(crate) fn set_live(&mut self, name: &str, value: &str) -> Result<(), ConfigError> {
        if !find_setting(name, LIVE_SOURCE)?.is_live {
            return Err(ConfigError::NeedsRestart { change: format!("changing `{name}`") });
        }
        let mut changed = self.clone();
        changed.set(name, &Value::from(value), LIVE_SOURCE)?;
        // Without a rate, the sessions of a running round would never end.
        if (changed.cluster.repair_rate == 0) != (self.cluster.repair_rate == 0) {
            let change = "turning anti-entropy off or on".to_owned();
            return Err(ConfigError::NeedsRestart { change });
        }
        *self = changed;
        Ok(())
    }

    pub(crate) fn live_settings(&self) -> LiveSettings {
        LiveSettings {
            durability: match self.buffered_by_default {
                true => Durability::Buffered,
                false => Durability::Durable,
            },
            blind_writes: self.blind_writes,
            quorum_mode: self.cluster.quorum_mode,
            repair_rate: self.cluster.repair_rate,
            commit_timeout: self.commit_timeout,
            slow_request: self.slow_request,
        }
    }

    /// All settings, in the order of the example file.
    pub(crate) fn list_settings(&self) -> Vec<SettingStatus> {
        SETTINGS.iter().map(|setting| self.describe_setting(setting)).collect()
    }

    fn describe_setting(&self, setting: &Setting) -> SettingStatus {
        let given = self.overrides.get(setting.name);
        let default =
            setting.has_default.then(|| setting.base.unwrap_or(setting.sample).to_owned());
        SettingStatus {
            name: setting.name.to_owned(),
            value: given.map(|given| given.value.clone()).or(default),
            source: given.map_or("default", |given| &given.source).to_owned(),
            live: setting.is_live,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_live_effect(setting: &Setting, value: &str) -> bool {
        let mut config = Config::default();
        config.set(setting.name, &Value::from(value), "test").is_ok()
            && config.live_settings() != Config::default().live_settings()
    }

    #[test]
    fn exactly_the_live_settings_reach_the_cores() {
        let values = ["7", "7 s", "strict", "buffered", "siblings"];
        for setting in SETTINGS {
            assert_eq!(
                values.iter().any(|value| has_live_effect(setting, value)),
                setting.is_live,
                "{}",
                setting.name
            );
        }
    }

    #[test]
    fn invalid_secret_is_hidden_in_the_error() {
        let error = Config::default().apply_file("a", "cluster.context_secret = 4711").unwrap_err();
        assert!(!error.to_string().contains("4711"), "{error}");
    }
}
