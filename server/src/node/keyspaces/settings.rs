//! Keyspace definitions from and to the settings that clients send and read.

use coronet_net::Quorum;
use coronet_net::codec::KeyspaceInfo;
use coronet_ring::causality::resolve::Conflicts;
use coronet_ring::keyspace::{DEFAULT_NAME, KeyspaceDefinition};
use coronet_ring::{NodeId, Topology};

use super::engine::{EngineSettings, LINEARIZABLE, to_stored_value};
use crate::node::message::KeyspaceCommand;

const SIBLINGS: &str = "siblings";
const LAST_WRITE_WINS: &str = "lww";
/// As R or W it is stored as an option of that name, beside a majority as the number.
const AVAILABLE: &str = "available";

/// The default keyspace before a client has defined it.
pub fn default_keyspace(n: u8) -> KeyspaceDefinition {
    new_definition(DEFAULT_NAME, n)
}

fn new_definition(name: &str, n: u8) -> KeyspaceDefinition {
    KeyspaceDefinition {
        name: name.to_owned(),
        version: 0,
        author: NodeId(0),
        dropped: false,
        n,
        r: n / 2 + 1,
        w: n / 2 + 1,
        conflicts: Conflicts::Siblings,
        options: Vec::new(),
    }
}

/// The definition of a CREATE request. `n`: replicas unless the request sets them; `nodes`: upper
/// bound of N.
pub fn create_definition(
    request: &KeyspaceCommand,
    mut n: u8,
    nodes: u8,
) -> Result<KeyspaceDefinition, String> {
    for (_, value) in request.settings.iter().filter(|(name, _)| name == "n") {
        n = parse_number("n", value)?;
    }
    if n == 0 || n > nodes {
        return Err(format!("n is {n}, use 1 to {nodes}, the number of nodes"));
    }
    let mut keyspace = new_definition(&request.name, n);
    apply_settings(&mut keyspace, request)?;
    Ok(keyspace)
}

/// The definition of an ALTER request.
pub fn alter_definition(
    request: &KeyspaceCommand,
    present: &KeyspaceDefinition,
) -> Result<KeyspaceDefinition, String> {
    for (_, value) in request.settings.iter().filter(|(name, _)| name == "n") {
        if parse_number("n", value)? != present.n {
            return Err(format!(
                "n is {}, and changing it moves data: use `coronet cluster plan --replicas {}={value}`",
                present.n, present.name
            ));
        }
    }
    let mut keyspace = present.clone();
    apply_settings(&mut keyspace, request)?;
    Ok(keyspace)
}

fn apply_settings(
    keyspace: &mut KeyspaceDefinition,
    request: &KeyspaceCommand,
) -> Result<(), String> {
    for (name, value) in &request.settings {
        if name == "r" || name == "w" {
            set_option(&mut keyspace.options, name, if value == AVAILABLE { value } else { "" });
        }
        match name.as_str() {
            "n" => {}
            "r" => keyspace.r = parse_quorum(name, value, keyspace.n)?,
            "w" => keyspace.w = parse_quorum(name, value, keyspace.n)?,
            "conflicts" => {
                keyspace.conflicts = match value.as_str() {
                    SIBLINGS | "" => Conflicts::Siblings,
                    LAST_WRITE_WINS => Conflicts::LastWriteWins,
                    _ => {
                        let known = format!("use {SIBLINGS} or {LAST_WRITE_WINS}");
                        return Err(format!("conflicts is `{value}`, {known}"));
                    }
                }
            }
            _ => {
                let stored = to_stored_value(name, value);
                set_option(&mut keyspace.options, name, stored.as_deref().unwrap_or(value));
            }
        }
    }
    let settings = EngineSettings::parse(&keyspace.options)?;
    if settings.is_linearizable {
        check_order(keyspace, &settings)?;
    }
    keyspace.validate().map_err(|error| error.to_string())
}

/// Refuses the settings whose promises a linearizable keyspace cannot keep.
fn check_order(keyspace: &KeyspaceDefinition, settings: &EngineSettings) -> Result<(), String> {
    if let Some(name) = ["r", "w"].iter().find(|name| is_available(keyspace, name)) {
        return Err(format!(
            "{name} is {AVAILABLE}, but a linearizable keyspace always needs a majority: set \
             {name} to quorum"
        ));
    }
    if settings.has_size_limit() {
        let text = "a linearizable keyspace cannot have FIFO compaction with max, by which each \
                    replica drops values on its own: use fifo(ttl=...)";
        return Err(text.to_owned());
    }
    Ok(())
}

pub fn is_linearizable(keyspace: &KeyspaceDefinition) -> bool {
    keyspace.options.iter().any(|(name, _)| name == LINEARIZABLE)
}

/// Whether the ALTER request, of which `altered` is the result, asks for a linearizable keyspace.
pub fn is_switch_requested(request: &KeyspaceCommand, altered: &KeyspaceDefinition) -> bool {
    is_linearizable(altered) && request.settings.iter().any(|(name, _)| name == LINEARIZABLE)
}

/// `options` is sorted by name; an empty value removes the option.
fn set_option(options: &mut Vec<(String, String)>, name: &str, value: &str) {
    let found = options.binary_search_by(|(known, _)| known.as_str().cmp(name));
    match (found, value.is_empty()) {
        (Ok(at), true) => drop(options.remove(at)),
        (Ok(at), false) => value.clone_into(&mut options[at].1),
        (Err(_), true) => {}
        (Err(at), false) => options.insert(at, (name.to_owned(), value.to_owned())),
    }
}

fn parse_number(name: &str, value: &str) -> Result<u8, String> {
    value.parse().map_err(|_| format!("{name} is `{value}`, use a number from 1"))
}

fn parse_quorum(name: &str, value: &str, n: u8) -> Result<u8, String> {
    let quorum = match value {
        "" | "quorum" | "majority" | AVAILABLE => Quorum::MAJORITY,
        "all" => Quorum::ALL,
        "one" => Quorum(1),
        // Larger numbers would be read as the codes of `quorum` and `all`.
        value => match parse_number(name, value)? {
            number if number > n => Quorum(n.saturating_add(1)),
            number => Quorum(number),
        },
    };
    let invalid = || {
        format!("{name} is `{value}`, use one, quorum, all, available or a number from 1 to {n}")
    };
    match quorum {
        Quorum(0) => Err(invalid()),
        quorum => quorum.resolve(n).ok_or_else(invalid),
    }
}

fn is_available(keyspace: &KeyspaceDefinition, quorum: &str) -> bool {
    keyspace.options.iter().any(|(name, value)| name == quorum && value == AVAILABLE)
}

/// R and W: each a number, or that of [`Quorum::AVAILABLE`].
pub fn read_quorums(keyspace: &KeyspaceDefinition) -> (u8, u8) {
    let read = |name, count| if is_available(keyspace, name) { Quorum::AVAILABLE.0 } else { count };
    (read("r", keyspace.r), read("w", keyspace.w))
}

/// The definition with another number of replicas, and a majority of them as R and W.
pub fn with_replicas(keyspace: KeyspaceDefinition, n: u8) -> KeyspaceDefinition {
    KeyspaceDefinition { n, r: n / 2 + 1, w: n / 2 + 1, ..keyspace }
}

/// Compares everything except name, version and author.
pub fn has_same_settings(a: &KeyspaceDefinition, b: &KeyspaceDefinition) -> bool {
    (a.n, a.r, a.w, a.conflicts, &a.options) == (b.n, b.r, b.w, b.conflicts, &b.options)
}

/// The definition with the N that serves reads.
pub fn resolve_definition(
    keyspace: &KeyspaceDefinition,
    topology: Option<&Topology>,
) -> KeyspaceDefinition {
    keyspace
        .resized_to(topology.map_or(keyspace.n, |known| known.serving_n(keyspace.replication())))
}

pub fn to_keyspace_info(keyspace: &KeyspaceDefinition) -> KeyspaceInfo {
    let conflicts = match keyspace.conflicts {
        Conflicts::Siblings => SIBLINGS,
        Conflicts::LastWriteWins => LAST_WRITE_WINS,
    };
    let setting = |name: &str, value: String| (name.to_owned(), value);
    let mut settings = vec![
        setting("n", keyspace.n.to_string()),
        setting("r", keyspace.r.to_string()),
        setting("w", keyspace.w.to_string()),
        setting("conflicts", conflicts.to_owned()),
    ];
    settings.retain(|(name, _)| !is_available(keyspace, name));
    settings.extend(keyspace.options.iter().cloned());
    KeyspaceInfo {
        id: keyspace.id(),
        version: keyspace.version,
        name: keyspace.name.clone(),
        settings,
    }
}

#[cfg(test)]
mod tests {
    use coronet_net::codec::KeyspaceAction;

    use super::*;

    fn build_command(
        action: KeyspaceAction,
        name: &str,
        settings: &[(&str, &str)],
    ) -> KeyspaceCommand {
        let settings = settings.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        KeyspaceCommand { action, name: name.to_owned(), settings: settings.collect() }
    }

    fn create_keyspace(
        name: &str,
        settings: &[(&str, &str)],
    ) -> Result<KeyspaceDefinition, String> {
        create_definition(&build_command(KeyspaceAction::Create, name, settings), 3, 5)
    }

    fn alter_keyspace(
        present: &KeyspaceDefinition,
        settings: &[(&str, &str)],
    ) -> Result<KeyspaceDefinition, String> {
        alter_definition(&build_command(KeyspaceAction::Alter, &present.name, settings), present)
    }

    #[test]
    fn available_is_listed_once() {
        let carts = create_keyspace("carts", &[("w", "available")]).unwrap();
        assert_eq!(read_quorums(&carts), (2, Quorum::AVAILABLE.0));
        let mut listed = to_keyspace_info(&carts).settings;
        listed.retain(|(name, _)| name == "w");
        assert_eq!(listed, [("w".to_owned(), "available".to_owned())]);
        let all = alter_keyspace(&carts, &[("w", "all")]).unwrap();
        assert_eq!(read_quorums(&all), (2, 3));
    }

    #[test]
    fn linearizable_keyspace_refuses_what_it_cannot_keep() {
        let locks = create_keyspace("locks", &[("linearizable", "true")]).unwrap();
        assert_eq!(locks.options, [("linearizable".to_owned(), "yes".to_owned())]);
        for setting in
            [("w", "available"), ("compaction", "fifo(max=1GiB)"), ("linearizable", "perhaps")]
        {
            assert!(alter_keyspace(&locks, &[setting]).unwrap_err().contains("linearizable"));
        }
        assert!(!is_linearizable(&alter_keyspace(&locks, &[("linearizable", "no")]).unwrap()));
    }

    #[test]
    fn listed_settings_recreate_the_same_keyspace() {
        let plain = create_keyspace("carts", &[]).unwrap();
        assert_eq!(plain.n, 3);
        assert_eq!(plain.r, 2);
        assert_eq!(plain.w, 2);
        let requested =
            [("n", "5"), ("r", "one"), ("w", "all"), ("conflicts", "lww"), ("ttl", "1h")];
        let keyspace = create_keyspace("carts", &requested).unwrap();
        let listed = to_keyspace_info(&keyspace);
        let listed: Vec<_> =
            listed.settings.iter().map(|(a, b)| (a.as_str(), b.as_str())).collect();
        let expected = [("n", "5"), ("r", "1"), ("w", "5"), ("conflicts", "lww"), ("ttl", "1h")];
        assert_eq!(listed, expected);
        assert!(has_same_settings(&create_keyspace("carts", &listed).unwrap(), &keyspace));
    }

    #[test]
    fn alter_preserves_other_settings_and_empty_value_restores_default() {
        let present = create_keyspace("carts", &[("ttl", "1h"), ("r", "1")]).unwrap();
        let now = alter_keyspace(&present, &[("compaction", "tiered"), ("ttl", "")]).unwrap();
        assert_eq!(now.r, 1);
        assert_eq!(now.options.len(), 1);
        assert_eq!(now.options[0].0, "compaction");
        assert_eq!(alter_keyspace(&present, &[("n", "3"), ("r", "")]).unwrap().r, 2);
        assert!(alter_keyspace(&present, &[("n", "2")]).unwrap_err().contains("plan --replicas"));
    }

    #[test]
    fn invalid_settings_are_rejected() {
        for settings in [
            [("n", "0")],
            [("n", "6")],
            [("n", "x")],
            [("r", "0")],
            [("r", "4")],
            [("w", "254")],
            [("w", "255")],
            [("conflicts", "maybe")],
            [("compaction", "best")],
            [("color", "red")],
        ] {
            assert!(create_keyspace("carts", &settings).is_err(), "{settings:?}");
        }
        for name in ["", "a b", "käse"] {
            assert!(create_keyspace(name, &[]).is_err(), "{name:?}");
        }
    }
}
