//! `coronet prove`: its plan, its page, and what it leaves behind.

use std::fs;

use rustix::process::Signal;

use crate::bench_hosts::{Hosts, Run, SECOND};
use crate::{assert_contains_all, expect_failure, run_line, start_node, support};

#[test]
fn plan_outgrows_the_memory_and_nothing_starts_without_consent_or_room() {
    support::locate_program("coronet-sim");
    let (_scratch, server) = start_node();
    let output = support::run_coronet(&server.addr, &["prove"]);
    let plan = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && !plan.contains("warning"), "{output:?}");
    let parts = ["stores 2.0 times its memory", "with compactions, about", "25 min 40 s of trials"];
    assert_contains_all(&plan, &parts);
    for (options, code, message) in [
        ("--data 1MiB", 2, "add --yes"),
        ("--data 500TiB", 8, "free some space, or use a smaller --data"),
        ("--data 0", 2, "use a size from"),
        ("--data 1MiB --keyspace default", 2, "omit --keyspace"),
        ("--data 1MiB --yes --html /missing/page.html", 8, "cannot write"),
        ("--data 1MiB --yes --hosts localhost --ssh false", 5, "cannot start a generator"),
    ] {
        expect_failure(&server.addr, &format!("prove {options}"), code, message);
    }
    assert_eq!(run_line(&server.addr, "keyspace ls").lines().count(), 1);
    assert!(run_line(&server.addr, "stats --json").contains("\"node.puts\":0,"));
}

#[test]
fn page_has_hardware_and_prediction_and_other_keyspaces_are_untouched() {
    support::locate_program("coronet-sim");
    let (scratch, server) = start_node();
    run_line(&server.addr, "keyspace create prove-mine");
    run_line(&server.addr, "put --keyspace prove-mine anna milk");
    let keyspaces = run_line(&server.addr, "keyspace ls");
    let line = "prove --yes --data 256KiB --seconds 0.02 --p99 1s";
    let mut command = support::build_command(&server.addr, &crate::split_words(line));
    let output =
        command.env("CORONET_KEYSPACE", "prove-mine").current_dir(&scratch).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let find_row = |name| {
        let row = text.lines().rev().find_map(|line| line.strip_prefix(name));
        Vec::from_iter(row.unwrap_or_else(|| panic!("{output:?}")).split_whitespace())
    };
    let rows = ["writes", "90 % reads"].map(find_row);
    // A busy machine may meet the objective at no rate; the simulation does not depend on it.
    let is_met = rows.iter().all(|row| row[0] != "-");
    assert_eq!(output.status.code(), Some(if is_met { 0 } else { 8 }), "{output:?}");
    let [writes, reads] = rows.each_ref().map(|row| row[1].parse::<u64>().unwrap());
    assert!(10_000 < writes && writes < reads && reads < 500_000, "{text}");
    let page = fs::read_to_string(scratch.path().join(find_row("page")[0])).unwrap();
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    for cell in [rows[0][0], rows[0][1], rows[1][0], rows[1][1], kernel.trim()] {
        assert!(page.contains(&format!("<td>{cell}</td>")), "{cell}");
    }
    assert!(page.contains("the data fits into the memory") && !page.contains("NaN"));
    assert_eq!(page.contains("Not proven"), !is_met);
    assert_eq!(run_line(&server.addr, "keyspace ls"), keyspaces);
    assert_eq!(run_line(&server.addr, "ls --keyspace prove-mine").lines().count(), 1);
    assert_eq!(run_line(&server.addr, "ls"), "");
}

#[test]
fn keyspace_is_removed_after_ctrl_c_and_after_a_lost_generator() {
    support::locate_program("coronet-sim");
    let (scratch, server) = start_node();
    let hosts = Hosts::create();
    let page = scratch.path().join("page.html");
    let line = format!("prove --yes --data 64KiB --seconds 3 --html {}", page.display());
    let count_keyspaces = || run_line(&server.addr, "keyspace ls").lines().count();
    for (code, message) in [(130, "interrupted"), (5, "the generator on")] {
        let run = Run::start(&server.addr, &format!("{line} {}", hosts.options));
        assert_eq!(count_keyspaces(), 2);
        match code {
            130 => run.signal(Signal::INT),
            _ => hosts.signal(SECOND, Signal::KILL),
        }
        run.expect_end(Some(code), message);
        assert_eq!(count_keyspaces(), 1);
        assert!(fs::read_to_string(&page).unwrap().contains(&format!("Not proven: {message}")));
    }
}
