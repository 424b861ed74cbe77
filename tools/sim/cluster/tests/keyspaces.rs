//! Several nodes create one keyspace.

use coronet_net::codec::{KeyspaceAction, KeyspaceReply};
use coronet_net::{ErrorCode, Status};
use coronet_probe::Bug;
use futures_util::future::join_all;

use crate::script::{START_TIME, Script, check_trap};
use crate::support::BUSY;

/// Each host asks for its N at the same time. Returns the status of each reply.
fn create_on_all(script: &Script, name: &str, counts: [&str; 3]) -> Vec<Status> {
    let create = async |host: usize| {
        let settings = [("n", counts[host]), ("reuse_name", "yes")];
        script.send_keyspace(host, KeyspaceAction::Create, name, &settings).await.header.status
    };
    script.block_on(join_all((0..3).map(create)))
}

fn find_n(script: &Script, host: usize, name: &str) -> usize {
    let list = script.send_keyspace(host, KeyspaceAction::List, name, &[]);
    let listed = KeyspaceReply::decode(&script.block_on(list).body).unwrap().keyspaces;
    listed[0].settings.iter().find(|(setting, _)| setting == "n").unwrap().1.parse().unwrap()
}

fn has_one_winner(script: &Script, name: &str, replies: &[Status]) -> bool {
    let winners: Vec<_> = (1..=3).filter(|n| replies[n - 1] == Status::Ok).collect();
    (0..3).all(|host| winners == [find_n(script, host, name)])
}

#[test]
fn simultaneous_creations_have_one_winner_unless_they_agree() {
    check_trap(Bug::CreationNotAgreed, |script| {
        assert_eq!(create_on_all(script, "same", ["2"; 3]), [Status::Ok; 3]);
        // In one race, the first definition may arrive before the other requests.
        let mut names = (0..10).map(|round| format!("carts{round}"));
        names.all(|it| has_one_winner(script, &it, &create_on_all(script, &it, ["1", "2", "3"])))
    });
}

#[test]
fn node_that_has_not_noticed_its_cut_creates_nothing() {
    let mut script = Script::start_without_stale_nodes();
    for host in 0..3 {
        let name = &format!("cut{host}");
        script.cut_off(host);
        let replies = create_on_all(&script, name, ["1", "2", "3"]);
        assert_eq!(replies[host], Status::Error(ErrorCode::InDoubt));
        script.heal();
        assert!(has_one_winner(&script, name, &replies), "{replies:?}");
    }
}

#[test]
fn dropped_name_is_reused_once() {
    let mut script = Script::start_without_stale_nodes();
    create_on_all(&script, "carts", ["2"; 3]);
    script.block_on(script.send_keyspace(0, KeyspaceAction::Drop, "carts", &[]));
    script.world.run_for(START_TIME);
    script.while_stopped(&[0, 1, 2], |_| ());
    assert_eq!(create_on_all(&script, "carts", ["2"; 3]), [BUSY; 3]);
    script.world.run_for(START_TIME);
    let replies = create_on_all(&script, "carts", ["1", "2", "3"]);
    assert!(has_one_winner(&script, "carts", &replies), "{replies:?}");
}
