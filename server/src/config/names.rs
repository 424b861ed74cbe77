//! Finds settings by their names in files and in the environment.

use toml::Value;

use super::setting::Setting;
use super::settings::SETTINGS;
use super::{CREATE_VARIABLE, ConfigError, ENV_PREFIX, retired};

/// `source` names the file, variable or command in the error.
pub(super) fn find_setting(name: &str, source: &str) -> Result<&'static Setting, ConfigError> {
    retired::refuse_name(name, source)?;
    if to_variable_name(name) == CREATE_VARIABLE {
        return Err(ConfigError::CreateAsSetting { origin: source.to_owned() });
    }
    SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| ConfigError::Unknown {
        origin: source.to_owned(),
        name: name.to_owned(),
        closest: find_closest_name(name, SETTINGS.iter().map(|setting| setting.name.to_owned())),
    })
}

/// All values of a file under their full names.
pub(super) fn flatten_table(table: &toml::Table) -> Vec<(String, &Value)> {
    let mut found = Vec::new();
    let mut open: Vec<(String, &toml::Table)> = vec![(String::new(), table)];
    while let Some((prefix, table)) = open.pop() {
        for (key, value) in table {
            let name = format!("{prefix}{key}");
            match value {
                Value::Table(inner) => open.push((format!("{name}."), inner)),
                _ => found.push((name, value)),
            }
        }
    }
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found
}

pub(super) fn to_variable_name(name: &str) -> String {
    format!("{ENV_PREFIX}{}", name.replace('.', "_").to_uppercase())
}

pub(super) fn find_setting_of_variable(variable: &str) -> Option<&'static str> {
    let mut names = SETTINGS.iter().map(|setting| setting.name).chain(retired::list_names());
    names.find(|name| to_variable_name(name) == variable)
}

pub(super) fn find_closest_name(name: &str, candidates: impl Iterator<Item = String>) -> String {
    candidates.min_by_key(|known| count_edits(name, known)).unwrap_or_default()
}

/// Levenshtein distance in bytes. Only the first 64 bytes of `a` count, which bounds the cost of a
/// hostile file.
pub(super) fn count_edits(a: &str, b: &str) -> usize {
    let a = a.as_bytes().get(..64).unwrap_or(a.as_bytes());
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let replaced = diagonal + usize::from(*x != y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_counts_edits() {
        assert_eq!(count_edits("cache", "cache"), 0);
        assert_eq!(count_edits("cahce", "cache"), 2);
        assert_eq!(count_edits("", "abc"), 3);
    }

    #[test]
    fn variable_names_are_unique() {
        let mut names: Vec<_> =
            SETTINGS.iter().map(|setting| to_variable_name(setting.name)).collect();
        names.sort();
        let all = names.len();
        names.dedup();
        assert_eq!(names.len(), all);
    }
}
