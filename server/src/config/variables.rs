//! Tells the environment variables of the node from mistyped ones and those of other programs.

use toml::Value;

use super::names::{count_edits, find_closest_name, find_setting_of_variable, to_variable_name};
use super::settings::SETTINGS;
use super::value::read_boolean;
use super::{Config, ConfigError, ENV_PREFIX};

/// No setting has this variable: in a file it would found an empty cluster after a loss of the disks.
pub(crate) const CREATE_VARIABLE: &str = "CORONET_CLUSTER_CREATE";

/// Most edits between a variable of the node and a mistyped one outside its group.
const MAX_TYPOS: usize = 2;

/// Variables with the prefix that belong to the client tool.
const CLIENT_VARIABLES: &[&str] = &[
    "CORONET_ADDR",
    "CORONET_KEYSPACE",
    "CORONET_CA",
    "CORONET_CERT",
    "CORONET_CERT_KEY",
    "CORONET_USER",
    "CORONET_PASSWORD",
    "CORONET_PASSWORD_FILE",
    "CORONET_BACKUP_KEY_FILE",
    "CORONET_HISTORY",
];

/// Applies the variables of the node, and refuses mistyped ones.
pub(super) fn apply_variables(
    config: &mut Config,
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<(), ConfigError> {
    let mut variables: Vec<_> = env.into_iter().collect();
    variables.sort();
    for (variable, value) in variables {
        let value = Value::String(value);
        if let Some(name) = find_setting_of_variable(&variable) {
            config.set(name, &value, &variable)?;
        } else if variable == CREATE_VARIABLE {
            config.creates_cluster =
                read_boolean(&value).map_err(|expected| ConfigError::Invalid {
                    origin: "environment".to_owned(),
                    name: variable,
                    expected,
                    found: value.to_string(),
                })?;
        } else if let Some(closest) = find_intended_variable(&variable) {
            return Err(ConfigError::UnknownVariable { name: variable, closest });
        }
    }
    Ok(())
}

/// Warning about the variables with [`ENV_PREFIX`] that [`apply_variables`] ignores.
pub(crate) fn describe_unknown_variables(
    env: impl IntoIterator<Item = (String, String)>,
) -> Option<String> {
    let mut unknown = Vec::from_iter(env.into_iter().map(|(name, _)| name));
    unknown.retain(|name| is_unknown(name) && find_intended_variable(name).is_none());
    unknown.sort();
    let names = unknown.join(", ");
    (!names.is_empty())
        .then(|| format!("ignoring unknown environment variables; correct or unset: {names}"))
}

fn is_unknown(variable: &str) -> bool {
    variable.starts_with(ENV_PREFIX)
        && variable != CREATE_VARIABLE
        && !CLIENT_VARIABLES.contains(&variable)
        && find_setting_of_variable(variable).is_none()
}

/// An unknown variable is meant for the node if it is in a group of settings, is close to a valid
/// one, or lacks only the group `cluster`.
fn find_intended_variable(variable: &str) -> Option<String> {
    if !is_unknown(variable) || is_service_link(variable) {
        return None;
    }
    let in_cluster = variable.replacen(ENV_PREFIX, &to_variable_name("cluster."), 1);
    if find_setting_of_variable(&in_cluster).is_some() {
        return Some(in_cluster);
    }
    let valid = SETTINGS.iter().map(|setting| to_variable_name(setting.name));
    let closest = find_closest_name(variable, valid.chain([CREATE_VARIABLE.to_owned()]));
    let mut groups = SETTINGS.iter().filter_map(|setting| setting.name.split_once('.'));
    let is_in_group =
        groups.any(|(group, _)| variable.starts_with(&(to_variable_name(group) + "_")));
    (is_in_group || count_edits(variable, &closest) <= MAX_TYPOS).then_some(closest)
}

/// Kubernetes sets `X_PORT`, `X_PORT_4720_TCP`, `X_SERVICE_HOST` and more for each service `x`, such
/// as `coronet` or `coronet-cluster`. A link of Docker adds `X_NAME`.
fn is_service_link(variable: &str) -> bool {
    let is_numbered = |(_, rest): (&str, &str)| rest.starts_with(|it: char| it.is_ascii_digit());
    variable == "CORONET_NAME"
        || variable.ends_with("_PORT")
        || variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT_")
        || variable.rsplit_once("_PORT_").is_some_and(is_numbered)
}
