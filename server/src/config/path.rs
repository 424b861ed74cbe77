//! Paths that no shell has expanded: in files, in variables and after `--flag=`.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` by the home directory, and a component `$NAME` or `${NAME}` by that
/// variable. A path that exists as it is written stays, because a node may have its data there.
pub fn expand_path(path: impl AsRef<Path>) -> Result<PathBuf, String> {
    let path = path.as_ref();
    match path.to_str() {
        Some(text) if text.contains(['~', '$']) && matches!(path.try_exists(), Ok(false)) => {
            let parts = text.split('/').enumerate().map(|(at, part)| expand_part(part, at == 0));
            Ok(parts.collect::<Result<Vec<_>, _>>()?.join("/").into())
        }
        _ => Ok(path.to_owned()),
    }
}

fn expand_part(part: &str, is_first: bool) -> Result<String, String> {
    match part.split_at_checked(1) {
        Some(("~", "")) if is_first => read_variable("HOME"),
        Some(("~", _)) if is_first => {
            Err(format!("begins with {part}, but only ~/ is expanded: write the full path"))
        }
        Some(("$", name)) => read_variable(name.trim_matches(['{', '}'])),
        _ => Ok(part.to_owned()),
    }
}

fn read_variable(name: &str) -> Result<String, String> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty());
    value.ok_or_else(|| format!("needs the variable {name}: set it, or write the full path"))
}
