//! What new settings of a keyspace drop or hide of its stored data.

use coronet_lsm::CompactionPolicy;
use coronet_net::codec::KeyspaceInfo;
use coronet_server::node::normalize_policy;
use coronet_text::parse_size;

/// An empty value restores the default of its setting.
pub(super) fn list_losses(settings: &[(&str, &str)], old: &KeyspaceInfo) -> Vec<String> {
    let name = &old.name;
    let to_bytes = |size: &str| parse_size(size).unwrap_or(0);
    let mut losses = Vec::new();
    for &(setting, value) in settings {
        let present = find_setting(old, setting);
        match setting {
            "compaction" => losses.extend(list_policy_losses(value, old)),
            "conflicts" if value == "lww" && present != Some("lww") => losses.push(format!(
                "--lww hides all but the newest value of each key of {name}, and the key's next \
                 write drops the others"
            )),
            "feed" if to_bytes(value) < present.map_or(0, to_bytes) => losses.push(format!(
                "this drops changes from the feed of {name}, also if a consumer has not read them"
            )),
            _ => {}
        }
    }
    losses
}

fn list_policy_losses(text: &str, keyspace: &KeyspaceInfo) -> Vec<String> {
    let parse = |text| normalize_policy(text).parse::<CompactionPolicy>().ok();
    let old = find_setting(keyspace, "compaction").and_then(parse);
    // The node explains an invalid policy.
    let Some(new) = parse(text).filter(|new| old.as_ref() != Some(new)) else { return Vec::new() };
    let (name, since) = (&keyspace.name, find_setting(keyspace, "fifo_since"));
    let mut losses = Vec::new();
    // A value that was written under fifo(ttl) keeps the expiry that it got then.
    let ends_sooner = |ttl| match old.as_ref().and_then(CompactionPolicy::ttl) {
        Some(present) => ttl < present && since != Some("0"),
        None => true,
    };
    if new.ttl().is_some_and(ends_sooner) {
        losses.push(format!(
            "{text} deletes the stored data of {name} that has no expiry of its own, as soon as it \
             is older than that ttl, on all nodes; another policy does not bring it back"
        ));
    }
    // Without `fifo_since` the present limit holds for each core, and the new one for the node.
    let present_max = since.and(old.as_ref()).and_then(CompactionPolicy::max_bytes);
    if new.max_bytes().is_some_and(|max| present_max.is_none_or(|present| max < present)) {
        losses.push(format!(
            "within seconds, {text} deletes the stored data of {name} that exceeds its max, on all \
             nodes; that can be data of any age, because other policies mix old and new; another \
             policy does not bring it back"
        ));
    }
    losses
}

fn find_setting<'a>(keyspace: &'a KeyspaceInfo, name: &str) -> Option<&'a str> {
    keyspace.settings.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
}
