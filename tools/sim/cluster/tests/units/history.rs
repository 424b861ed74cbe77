use coronet_lsm::env::Nanos;
use coronet_ring::NodeId;
use coronet_sim_cluster::checkers::session::Session;
use coronet_sim_cluster::cluster::cart;
use coronet_sim_cluster::cluster::history::*;
use std::collections::BTreeSet;
use std::time::Duration;

const KEY: &[u8] = b"k";
const REPLACE: Intent = Intent {
    has_token: false,
    replaces: true,
    is_strict: true,
    seen: BTreeSet::new(),
    has_sloppy_context: false,
};

fn build_read(since: Nanos, until: Nanos, responses: u8, ids: &[WriteId]) -> ReadResult {
    let (by, ids) = (NodeId(1), ids.iter().copied().collect());
    ReadResult { since, until, responses, is_sloppy: false, copies: 1, by, is_hedged: false, ids }
}

/// A history with three replicas and a clock that advances with each event.
struct Scenario {
    history: History,
    now: u64,
}

impl Scenario {
    fn new(style: KeyStyle) -> Scenario {
        Scenario::with_rules(KeyRules::new(style))
    }

    fn with_rules(rules: KeyRules) -> Scenario {
        let mut history = History::default();
        (history.replicas, history.hosts) = (3, 3);
        (history.has_exact_clocks, history.has_stable_disks) = (true, true);
        history.add_key(KEY, rules);
        Scenario { history, now: 0 }
    }

    fn advance_clock(&mut self) -> Nanos {
        self.now += 10;
        Nanos(self.now)
    }

    /// A write that `acks` replicas have synced; in doubt if `acks` is zero. It deletes unless
    /// `has_value`.
    fn write(&mut self, acks: u8, has_value: bool, seen: &[WriteId]) -> WriteId {
        let seen = seen.iter().flat_map(|id| self.history.collect_causal_past(*id)).collect();
        let id = self.begin_write(has_value, Intent { seen, ..Intent::default() });
        if acks > 0 {
            self.acknowledge_write(id, acks);
        }
        id
    }

    /// A write that replaces what its issuing replica has.
    fn replace(&mut self, acks: u8, has_value: bool) -> WriteId {
        let id = self.begin_write(has_value, REPLACE);
        self.acknowledge_write(id, acks);
        id
    }

    fn begin_write(&mut self, has_value: bool, intent: Intent) -> WriteId {
        let start_time = self.advance_clock();
        let content = has_value.then_some(|id| build_value(id, 5));
        self.history.begin_write(KEY, content, intent, start_time).0
    }

    fn acknowledge_write(&mut self, id: WriteId, acks: u8) {
        let at = self.advance_clock();
        let is_applied_once = !self.history.writes[&id].has_token;
        let ack = Acknowledgment {
            at,
            acks,
            is_sloppy: false,
            is_durable: true,
            is_applied_once,
            by: NodeId(1),
        };
        self.history.end_write(id, Outcome::Acknowledged(ack));
    }

    fn read(&mut self, responses: u8, ids: &[WriteId]) {
        let since = self.advance_clock();
        let until = self.advance_clock();
        self.history.check_read(KEY, &build_read(since, until, responses, ids));
    }

    fn check_final(&mut self, ids: &[WriteId]) {
        self.history.check_final(KEY, &ids.iter().copied().collect());
    }

    fn has_violation(&self, what: &str) -> bool {
        self.history.violations.iter().any(|line| line.contains(what))
    }
}

#[test]
fn concurrent_siblings_are_accepted() {
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let a = scenario.write(2, true, &[]);
    let b = scenario.write(2, true, &[]);
    scenario.read(2, &[a, b]);
    let c = scenario.write(2, true, &[a, b]);
    scenario.read(2, &[c]);
    scenario.read(1, &[a, b]); // one replica may be behind
    scenario.check_final(&[c]);
    assert!(!scenario.has_violation(""), "{:?}", scenario.history.violations);
}

#[test]
fn lost_write_is_reported() {
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let a = scenario.write(2, true, &[]);
    let b = scenario.write(2, true, &[]);
    scenario.read(2, &[b]);
    assert!(scenario.has_violation("lost: acknowledged write 1"), "{a}");
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    scenario.write(1, true, &[]);
    scenario.check_final(&[]);
    assert!(scenario.has_violation("final read: lost"));
}

#[test]
fn covered_sibling_is_reported() {
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let a = scenario.write(2, true, &[]);
    let b = scenario.write(2, true, &[a]);
    scenario.read(1, &[a, b]);
    assert!(scenario.has_violation("false sibling"));
}

#[test]
fn resurrected_value_is_reported() {
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let a = scenario.write(3, true, &[]);
    scenario.write(2, false, &[a]);
    scenario.read(1, &[a]);
    assert!(!scenario.has_violation(""), "one replica may be behind");
    scenario.check_final(&[a]);
    assert!(scenario.has_violation("resurrected: 1 was deleted"));
}

#[test]
fn replaced_disk_excuses_one_lost_copy() {
    for (acks, excused) in [(1, true), (2, false)] {
        let mut scenario = Scenario::new(KeyStyle::Siblings);
        scenario.write(acks, true, &[]);
        let at = scenario.advance_clock();
        scenario.history.disk_losses.push(at);
        scenario.check_final(&[]);
        assert_eq!(!scenario.has_violation(""), excused, "{acks} copies");
    }
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let at = scenario.advance_clock();
    scenario.history.disk_losses.push(at);
    scenario.write(1, true, &[]);
    scenario.check_final(&[]);
    assert!(scenario.has_violation("lost"), "the disk was lost before the write");
}

#[test]
fn phantom_value_is_reported() {
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let a = scenario.write(2, true, &[]);
    scenario.history.identify_writes(KEY, &[build_value(a, 5)]);
    assert!(!scenario.has_violation(""));
    scenario.history.identify_writes(KEY, &[build_value(9, 5)]);
    assert!(scenario.has_violation("was never written"));
    scenario.history.identify_writes(KEY, &[build_value(a, 4)]);
    assert!(scenario.has_violation("is not what was written"));
    scenario.history.identify_writes(KEY, &[build_value(a, 5), build_value(a, 5)]);
    assert!(scenario.has_violation("returned twice"));
    scenario.history.end_write(a, Outcome::NotApplied);
    scenario.history.identify_writes(KEY, &[build_value(a, 5)]);
    assert!(scenario.has_violation("reported as \"not applied\""));
}

#[test]
fn missing_cart_item_is_reported() {
    let mut scenario = Scenario::new(KeyStyle::Cart);
    let a = scenario.write(2, true, &[]);
    let b = scenario.write(2, true, &[]);
    let both = cart::encode(b, &BTreeSet::from([a]));
    scenario.history.check_cart(KEY, &[both]);
    assert!(!scenario.has_violation(""));
    scenario.history.check_cart(KEY, &[cart::encode(b, &BTreeSet::new())]);
    assert!(scenario.has_violation("items are missing from the cart: [1]"));
}

#[test]
fn register_that_returns_older_value_is_reported() {
    let mut scenario = Scenario::new(KeyStyle::Register);
    let a = scenario.write(2, true, &[]);
    scenario.read(2, &[a]);
    let b = scenario.write(2, true, &[a]);
    scenario.read(2, &[b]);
    scenario.history.check_register(KEY);
    assert!(!scenario.has_violation(""), "{:?}", scenario.history.violations);
    scenario.history.replicas = 9; // disables the overlap checks
    scenario.read(2, &[a]);
    scenario.history.check_register(KEY);
    assert!(scenario.has_violation("irregular"));
}

#[test]
fn new_then_old_read_is_reported_if_reads_are_monotonic() {
    for (monotonic, dies) in [(false, false), (true, false), (true, true)] {
        let mut scenario = Scenario::new(KeyStyle::Register);
        scenario.history.has_monotonic_reads = monotonic;
        let a = scenario.write(2, true, &[]);
        let b = scenario.write(0, true, &[a]); // never acknowledged
        scenario.read(2, &[b]);
        if dies {
            let at = scenario.advance_clock();
            scenario.history.process_ends.push(at);
        }
        scenario.read(2, &[a]);
        scenario.history.check_register(KEY);
        assert_eq!(
            scenario.has_violation("not linearizable"),
            monotonic && !dies,
            "{monotonic} {dies}"
        );
    }
    let mut scenario = Scenario::new(KeyStyle::Register);
    scenario.history.has_monotonic_reads = true;
    let a = scenario.write(0, true, &[]);
    let b = scenario.write(2, true, &[]);
    scenario.read(2, &[a, b]); // the write in doubt remains as a sibling
    scenario.read(2, &[b]);
    scenario.history.check_register(KEY);
    assert!(!scenario.has_violation(""), "{:?}", scenario.history.violations);
}

#[test]
fn last_write_wins_key_without_value_is_reported() {
    let mut scenario = Scenario::new(KeyStyle::LastWriteWins);
    scenario.write(2, true, &[]);
    let b = scenario.write(2, true, &[]);
    scenario.check_final(&[b]);
    assert!(!scenario.has_violation(""));
    scenario.check_final(&[]);
    assert!(scenario.has_violation("no acknowledged value remains"));
}

#[test]
fn session_remembers_values_it_has_read() {
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let a = scenario.write(0, true, &[]);
    let mut session = Session::default();
    let mut read = |responses, ids: &[WriteId]| {
        let shown = build_read(Nanos(1), Nanos(2), responses, ids);
        scenario.history.check_session(&mut session, KEY, &shown);
        scenario.history.violations.len()
    };
    assert_eq!(read(1, &[a]), 0);
    assert_eq!(read(2, &[]), 0);
    assert_eq!(read(3, &[]), 1, "one of three replicas had the value");
}

#[test]
fn blind_write_may_replace_only_what_was_sent_before_its_end() {
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let a = scenario.write(2, true, &[]);
    let b = scenario.replace(2, true);
    scenario.read(2, &[a, b]); // the issuing replica of the second write lacked the first
    scenario.read(2, &[b]);
    assert!(!scenario.has_violation(""), "{:?}", scenario.history.violations);
    let c = scenario.write(2, true, &[]);
    scenario.read(2, &[c]);
    assert!(!scenario.has_violation(&format!("write {a} ")));
    assert!(
        scenario.has_violation(&format!("lost: acknowledged write {b}")),
        "the third write does not supersede it"
    );
}

#[test]
fn blind_write_replaces_what_all_replicas_have() {
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    let a = scenario.write(3, true, &[]);
    let b = scenario.replace(2, true);
    scenario.read(2, &[a, b]);
    assert!(scenario.has_violation("false sibling"));
    let mut scenario = Scenario::new(KeyStyle::Siblings);
    scenario.history.has_stable_disks = false;
    let a = scenario.write(3, true, &[]);
    let b = scenario.replace(2, true);
    scenario.read(2, &[a, b]);
    assert!(!scenario.has_violation(""), "a new disk did not have the first write");
}

#[test]
fn last_write_hides_older_writes() {
    let mut scenario = Scenario::new(KeyStyle::LastWriteWins);
    let a = scenario.replace(2, true);
    let b = scenario.replace(2, true);
    scenario.read(1, &[a]); // one replica may be behind
    assert!(!scenario.has_violation(""));
    scenario.read(2, &[a]);
    assert!(scenario.has_violation(&format!("undone: acknowledged write {b}")));
    let mut scenario = Scenario::new(KeyStyle::LastWriteWins);
    let a = scenario.replace(2, true);
    scenario.replace(2, false);
    scenario.read(2, &[]);
    assert!(!scenario.has_violation(""));
    scenario.read(2, &[a]);
    assert!(scenario.has_violation("undone: acknowledged deletion"));
}

#[test]
fn only_a_sloppy_context_may_miss_the_twin_of_a_retry() {
    for (has_token, has_sloppy_context) in [(true, true), (true, false), (false, true)] {
        let mut scenario = Scenario::new(KeyStyle::Siblings);
        let a = scenario.begin_write(true, Intent { has_token, ..Intent::default() });
        scenario.acknowledge_write(a, 2);
        let intent = Intent { seen: [a].into(), has_sloppy_context, ..Intent::default() };
        let b = scenario.begin_write(true, intent);
        scenario.acknowledge_write(b, 2);
        scenario.read(2, &[a, b]);
        assert_eq!(scenario.has_violation("false sibling"), !(has_token && has_sloppy_context));
    }
}

#[test]
fn late_retry_that_undoes_a_later_write_is_reported() {
    // Only writes with a token are refused if they arrive late.
    for (seconds, has_token, is_reported) in [(4, true, true), (4, false, false), (2, true, false)]
    {
        let mut scenario = Scenario::new(KeyStyle::LastWriteWins);
        let a = scenario.begin_write(true, Intent { has_token, ..REPLACE });
        scenario.now += seconds * 1_000_000_000;
        scenario.replace(2, true);
        scenario.acknowledge_write(a, 2);
        scenario.read(2, &[a]);
        assert_eq!(
            scenario.has_violation("undone"),
            is_reported,
            "{seconds} s, token: {has_token}"
        );
    }
}

#[test]
fn value_may_be_absent_after_its_time_to_live() {
    let time_to_live = Some(Duration::from_secs(1));
    let rules = KeyRules { time_to_live, ..KeyRules::new(KeyStyle::Siblings) };
    let mut scenario = Scenario::with_rules(rules);
    let a = scenario.write(2, true, &[]);
    scenario.read(2, &[]);
    assert!(scenario.has_violation("lost"), "too early");
    scenario.history.violations.clear();
    scenario.now += 1_000_000_000;
    scenario.read(2, &[]);
    scenario.check_final(&[]);
    assert!(!scenario.has_violation(""), "{:?}", scenario.history.violations);
    scenario.check_final(&[a]);
    assert!(scenario.has_violation("expired"));
}
