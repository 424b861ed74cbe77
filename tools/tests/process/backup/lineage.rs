//! A repository refuses the copies of its cluster, although they have the same node ids.

use super::{read_catalog, start_with_repository, write_catalog};
use crate::support::Server;
use crate::{expect_failure, run_line};

#[test]
fn copy_at_another_address_or_on_another_machine_adds_neither_backup_nor_log() {
    let (scratch, original, repository) = start_with_repository(&[]);
    run_line(&original.addr, "keyspace set default --feed 1MiB");
    run_line(&original.addr, &format!("backup create {repository} original"));
    run_line(&original.addr, "checkpoint create copy");
    let copy = Server::start(&scratch.path().join("data/checkpoints/copy"));
    let create = format!("backup create {repository} second");
    let follow = format!("backup follow {repository}");
    for line in [&create, &follow] {
        expect_failure(&copy.addr, line, 2, &format!("at {}, which is at", original.addr));
    }

    let mut catalog = read_catalog(&repository, "original");
    catalog["host"]["local"] = "another-machine".into();
    write_catalog(&repository, "original", &catalog);
    for line in [&create, &follow] {
        expect_failure(&original.addr, line, 2, "at another-machine");
    }
    run_line(&original.addr, &format!("{create} --new-cluster"));
    run_line(&original.addr, &format!("backup create {repository} third"));
}
