//! INFO: the figures of Valkey that have a meaning here, under its names.

use super::arguments::Arguments;
use super::view::{FindView, NodeView, Topic};

/// The Redis version reported to clients, which choose their features by it.
pub(super) const REDIS_VERSION: &str = "7.2.0";

const SECTIONS: [&str; 8] =
    ["Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "Cluster", "Keyspace"];

/// Without a view the text has only what clients need to connect.
pub(super) fn format_info(args: Arguments<'_>, find_view: FindView<'_>) -> String {
    let view = find_view(Topic::Figures);
    let view = view.as_deref();
    let has_slots =
        find_view(Topic::Shares).is_some_and(|it| it.serving.is_some() && !it.is_standalone);
    let is_named =
        |name: &str| args.iter_from(1).any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let has_all = args.len() == 1 || ["all", "default", "everything"].into_iter().any(is_named);
    let sections =
        SECTIONS.into_iter().filter(|name| has_all || is_named(name)).filter_map(|name| {
            let parts = [
                format_constants(name, has_slots),
                view.and_then(|view| format_figures(name, view)),
            ];
            let lines = parts.into_iter().flatten().reduce(|first, second| first + &second)?;
            Some(format!("# {name}\r\n{lines}"))
        });
    sections.collect::<Vec<_>>().join("\r\n")
}

fn format_constants(section: &str, has_slots: bool) -> Option<String> {
    Some(match section {
        "Server" => format!(
            "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\narch_bits:64\r\n\
             coronet_version:{}\r\n",
            env!("CARGO_PKG_VERSION")
        ),
        // Clients wait until this is 0.
        "Persistence" => "loading:0\r\n".to_owned(),
        "Replication" => "role:master\r\nconnected_slaves:0\r\n".to_owned(),
        // Cluster clients check this before they can be told from others.
        "Cluster" => format!("cluster_enabled:{}\r\n", u8::from(has_slots)),
        _ => return None,
    })
}

fn format_figures(section: &str, view: &NodeView) -> Option<String> {
    let figures = &view.figures;
    let fields: &[(&str, u64)] = match section {
        "Server" => &[
            ("tcp_port", view.port.into()),
            ("uptime_in_seconds", view.uptime_seconds),
            ("uptime_in_days", view.uptime_seconds / 86_400),
        ],
        "Clients" => &[
            // The view may be older than the connection that asks.
            ("connected_clients", figures.connections.max(1)),
            ("maxclients", view.max_clients),
            // No command blocks; `valkey-cli --stat` needs the field.
            ("blocked_clients", 0),
        ],
        "Memory" => {
            let bytes = figures.memory_bytes;
            let mebibytes = bytes as f64 / f64::from(1 << 20);
            return Some(format!("used_memory:{bytes}\r\nused_memory_human:{mebibytes:.2}M\r\n"));
        }
        "Stats" => &[
            ("total_connections_received", figures.connections_opened),
            ("total_commands_processed", figures.commands.commands),
            ("total_net_input_bytes", figures.bytes_received),
            ("total_net_output_bytes", figures.bytes_sent),
            ("keyspace_hits", figures.commands.hits),
            ("keyspace_misses", figures.commands.misses),
        ],
        "Keyspace" => return Some(format_databases(view)),
        _ => return None,
    };
    Some(
        fields
            .iter()
            .map(|(name, value)| format!("{name}:{value}\r\n"))
            .collect::<Vec<_>>()
            .concat(),
    )
}

fn format_databases(view: &NodeView) -> String {
    let used = view.figures.databases.iter().filter(|(_, sample)| sample.keys > 0);
    let lines = used.map(|(number, sample)| {
        let [keys, expires] = [sample.keys, sample.expiring].map(|it| sample.extrapolate(it));
        let average = sample.lifetime_millis / u128::from(sample.expiring.max(1));
        format!("db{number}:keys={keys},expires={expires},avg_ttl={average}\r\n")
    });
    lines.collect::<Vec<_>>().concat()
}
