use coronet_sim_cluster::model::*;

fn build_model(mode: WriteMode, attempts: &[(&str, bool)]) -> KeyModel {
    let mut model = Model::default();
    model.add_key(b"k".to_vec(), mode);
    let mut key = model.keys.remove(&b"k"[..]).unwrap();
    for (number, (value, acked)) in (1..).zip(attempts) {
        let value = (!value.is_empty()).then(|| value.as_bytes().to_vec());
        key.record_attempt(number, value, true);
        if *acked {
            key.record_ack(number);
        }
    }
    key
}

fn is_accepted(key: &KeyModel, shown: &[&str]) -> bool {
    let shown: Vec<Vec<u8>> = shown.iter().map(|v| v.as_bytes().to_vec()).collect();
    let check = std::panic::AssertUnwindSafe(|| key.check_siblings(b"k", &shown));
    std::panic::catch_unwind(check).is_ok()
}

#[test]
fn last_write_wins_returns_last_acknowledged_or_doubtful_value() {
    let history = build_model(WriteMode::Replace, &[("a", true), ("b", true), ("c", false)]);
    assert!(is_accepted(&history, &["b"]));
    assert!(is_accepted(&history, &["c"]));
    assert!(!is_accepted(&history, &["a"]));
    assert!(!is_accepted(&history, &[]));
    assert!(!is_accepted(&history, &["b", "c"]));
    assert!(!is_accepted(&history, &["x"]));
    let deleted = build_model(WriteMode::Replace, &[("a", true), ("", false)]);
    assert!(is_accepted(&deleted, &["a"]));
    assert!(is_accepted(&deleted, &[]));
    let gone = build_model(WriteMode::Replace, &[("a", true), ("", true)]);
    assert!(!is_accepted(&gone, &["a"]));
    assert!(is_accepted(&gone, &[]));
}

#[test]
fn doubtful_write_may_stay_as_sibling_of_last_acknowledged() {
    let history = build_model(WriteMode::Context, &[("a", true), ("b", false), ("c", true)]);
    assert!(is_accepted(&history, &["c"]));
    assert!(is_accepted(&history, &["b", "c"]));
    assert!(!is_accepted(&history, &["a", "c"]));
    assert!(!is_accepted(&history, &[]));
}

#[test]
fn blind_writes_all_remain_once() {
    let history = build_model(WriteMode::Blind, &[("a", true), ("b", false), ("c", true)]);
    assert!(is_accepted(&history, &["a", "c"]));
    assert!(is_accepted(&history, &["a", "b", "c"]));
    assert!(!is_accepted(&history, &["a"]));
    assert!(!is_accepted(&history, &["a", "a", "c"]));
}

#[test]
fn power_failure_puts_buffered_writes_in_doubt() {
    let mut model = Model::default();
    model.add_key(b"k".to_vec(), WriteMode::Replace);
    let number = model.issue_attempt_id();
    model.key(b"k").record_attempt(number, Some(b"a".to_vec()), false);
    model.key(b"k").record_ack(number);
    model.on_stop(StopKind::ProcessExit);
    assert!(!is_accepted(model.key(b"k"), &[]));
    model.on_stop(StopKind::PowerFailure);
    assert!(is_accepted(model.key(b"k"), &[]));
    assert!(is_accepted(model.key(b"k"), &["a"]));
}
