//! The commented settings file that `coronetd example-config` prints.

use toml::Value;

use super::setting::Setting;
use super::settings::SETTINGS;

const MAX_LINE_CHARS: usize = 100;

const HEADER: &str = "\
# Settings of coronetd. To change one, remove the # in front of its name, check the file with
# `coronetd check-config FILE` and restart the node. Values are defaults unless marked as examples.
# Flags and environment variables (cluster.rack is CORONET_CLUSTER_RACK) override this file.
";

/// The example file uses dotted names instead of tables, so that a line means the same wherever it
/// is added.
pub(crate) fn render_example_file() -> String {
    let mut file = HEADER.to_owned();
    for setting in SETTINGS {
        let mut help = setting.help.to_owned();
        if setting.is_live {
            help.push_str(" `coronet config set` changes it without a restart.");
        }
        if !setting.has_default {
            help.push_str(" Example:");
        }
        let value = parse_sample(setting);
        file.push_str(&format!("\n{}#{} = {value}\n", wrap_comment(&help), setting.name));
    }
    file
}

/// Numbers, booleans and arrays need no quotes.
fn parse_sample(setting: &Setting) -> Value {
    setting.sample.parse().unwrap_or_else(|_| Value::from(setting.sample))
}

fn wrap_comment(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < MAX_LINE_CHARS => line.extend([" ", word]),
            _ => lines.push(format!("# {word}")),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Resources};

    fn load_config(text: &str) -> Config {
        let mut config = Config::default();
        config.apply_file("example", text).unwrap();
        config.overrides.clear();
        config
    }

    #[test]
    fn each_line_is_valid_and_defaults_are_those_of_the_code() {
        let file = render_example_file();
        assert_eq!(load_config(&file), Config::default());
        for setting in SETTINGS {
            let name = setting.name;
            assert!(setting.help.ends_with('.'), "{name} needs a sentence of help");
            let config =
                load_config(&file.replace(&format!("\n#{name} ="), &format!("\n{name} =")));
            assert_eq!(config == Config::default(), setting.has_default, "{name}");
        }
    }

    #[test]
    fn each_default_may_be_written_in_upper_case_unless_it_is_a_name() {
        let is_name = |name| ["cluster.name", "cluster.rack"].contains(&name);
        for setting in SETTINGS.iter().filter(|it| it.has_default && !is_name(it.name)) {
            for value in [setting.sample, setting.base.unwrap_or(setting.sample)] {
                let [upper, given] = [value.to_uppercase().as_str(), value]
                    .map(|value| load_config(&format!("{} = '{value}'", setting.name)));
                assert_eq!(upper, given, "{}", setting.name);
            }
        }
    }

    #[test]
    fn setting_that_is_given_its_default_changes_nothing_on_any_machine() {
        let large = Resources::with_cpus(16);
        let small = Resources { memory_bytes: 1 << 30, open_files: 8192, ..large.clone() };
        for setting in SETTINGS.iter().filter(|setting| setting.has_default) {
            let line = format!("{} = {}", setting.name, parse_sample(setting));
            for resources in [&small, &large] {
                let [with, without] = [line.as_str(), ""].map(|text| {
                    let mut config = Config::for_cluster_node();
                    config.apply_file("example", text).unwrap();
                    assert!(!config.is_chosen(setting.name), "{line}");
                    config.fit_to(resources).unwrap();
                    config.overrides.clear();
                    config
                });
                assert_eq!(with, without, "{line}");
            }
        }
    }
}
