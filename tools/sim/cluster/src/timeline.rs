//! A run as one self-contained HTML page: a lane per node and client; messages, faults, operations
//! and failures on a time axis.

use coronet_text::escape_html;

use super::record::{Event, Lane};

/// The page draws only the last 100,000 messages, which are nearest to the failure.
const MAX_MESSAGES: usize = 100_000;

/// Renders the page; `about` is a line below the title.
pub fn render_page(title: &str, about: &str, events: &[Event]) -> String {
    let mut lanes: Vec<Lane> = events.iter().map(|event| event.lane).collect();
    lanes.extend(events.iter().filter_map(|event| event.to.map(Lane::Host)));
    lanes.sort();
    lanes.dedup();
    let lane_index = |lane: Lane| lanes.binary_search(&lane).unwrap_or(0);
    let messages = events.iter().filter(|event| event.is_message()).count();
    let mut skip = messages.saturating_sub(MAX_MESSAGES);
    let mut rows = Vec::new();
    for event in events {
        if event.is_message() && skip > 0 {
            skip -= 1;
            continue;
        }
        let to = event.to.map_or(-1, |to| lane_index(Lane::Host(to)) as i64);
        rows.push(serde_json::json!([
            event.kind as u8,
            lane_index(event.lane),
            to,
            event.from / 1_000,
            event.until / 1_000,
            event.text
        ]));
    }
    let names: Vec<String> = lanes.iter().map(Lane::to_string).collect();
    include_str!("timeline.html")
        .replace("@title@", &escape_html(title))
        .replace("@about@", &escape_html(about))
        .replace("@lanes@", &escape_script_json(&serde_json::json!(names)))
        .replace("@events@", &escape_script_json(&serde_json::Value::Array(rows)))
}

/// Escapes JSON for a `<script>` element, which a `</script>` in a string would end.
fn escape_script_json(value: &serde_json::Value) -> String {
    value.to_string().replace('<', "\\u003c")
}
