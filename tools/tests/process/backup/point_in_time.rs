//! The change log, and restores up to a point in time.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use coronet_backup::change_log::ChangeLog;
use coronet_backup::{Location, Repository};
use coronet_net::Mutation;
use object_store::local::LocalFileSystem;

use super::{
    Contents, assert_same_contents, connect, read_samples, start_line, start_with_repository,
    write_samples,
};
use crate::cluster::wait_until;
use crate::{expect_failure, expect_warning, run_line};

const FUTURE_MICROS: u64 = 1 << 52;

/// Appends the segment that a follower leaves while all clocks are ahead.
#[tokio::main(flavor = "current_thread")]
async fn log_future_time(path: &str) {
    let store = Arc::new(LocalFileSystem::new_with_prefix(path).unwrap());
    let location = Location { name: path.into(), store, secret: None };
    let repository = Repository::open(&location).await.unwrap();
    let backup = repository.read_catalog("first").await.unwrap();
    let log = ChangeLog::open(&repository, &backup, "default").await.unwrap();
    let position = log.read_position().await.unwrap().unwrap();
    let mut writer = log.into_writer();
    writer.complete_until = FUTURE_MICROS;
    writer.write_segment(&position).await.unwrap();
}

/// Waits until the log of the newest backup reaches the present.
pub fn wait_for_log(addr: &str, repository: &str) {
    let now = UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    wait_until("the log is complete", || {
        let listing = run_line(addr, &format!("backup ls {repository} --json"));
        let newest: serde_json::Value = listing.lines().last().unwrap().parse().unwrap();
        let until = newest["logged_until_micros"]["default"].as_u64();
        until.is_some_and(|until| (now..FUTURE_MICROS).contains(&until))
    });
}

/// Returns the current time and contents. Reads before and after separate that time from any write.
fn mark_time(addr: &str) -> (String, Contents) {
    read_samples(addr);
    let local = SystemTime::now() + std::time::Duration::from_secs(2 * 3600);
    (humantime::format_rfc3339_micros(local).to_string().replace('Z', "+02:00"), read_samples(addr))
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn each_time_is_restored_across_a_killed_follower_and_a_new_backup() {
    let (_scratch, node, repository) = start_with_repository(&[]);
    let addr = &node.addr;
    let client = connect(addr);
    write_samples(&client);
    client.alter_keyspace("default", &[("feed", "64MiB")]).unwrap();
    run_line(addr, &format!("backup create {repository} first"));
    let follow = format!("backup follow {repository} --interval 1");
    let mut times = Vec::new();
    let mut change_keys = |number: u8| {
        client.put(b"sample/0", &[number]).unwrap();
        client.put(format!("sample/new{number}").as_bytes(), &[number; 5000]).unwrap();
        client.delete(format!("sample/{number}").as_bytes()).unwrap();
        client.mutate(b"sample/counter", &Mutation::increment(1)).unwrap();
        times.push(mark_time(addr));
    };
    change_keys(1);
    change_keys(2);
    let follower = start_line(addr, &follow);
    wait_for_log(addr, &repository);
    drop(follower);
    log_future_time(&repository);
    change_keys(3);
    let follower = start_line(addr, &follow);
    wait_for_log(addr, &repository);
    run_line(addr, &format!("backup create {repository} second"));
    change_keys(4);
    wait_for_log(addr, &repository);
    drop(follower);

    times.push(("latest".to_owned(), read_samples(addr)));
    for (number, (time, expected)) in times.iter().enumerate() {
        // With 4 KiB of memory the log is read in several slices.
        let options = format!("--until {time} --only default --into at{number} --memory 4KiB");
        expect_warning(addr, &format!("restore {repository} {options}"), "count twice");
        assert_same_contents(&super::read_contents(addr, &format!("at{number}"), ""), expected);
    }
    let too_late = format!("restore {repository} --until 9000-01-01T00:00:00Z");
    expect_failure(addr, &too_late, 8, "ends at");
    // What a follower and a backup leave if they are killed while they write.
    let list_dir = |name: &str| std::fs::read_dir(format!("{repository}/{name}")).unwrap();
    let dirs = list_dir("logs").chain(list_dir("chunks").take(1));
    let partial: Vec<_> = dirs.map(|dir| dir.unwrap().path().join("partial#1")).collect();
    partial.iter().for_each(|path| std::fs::write(path, b"").unwrap());
    run_line(addr, &format!("backup rm {repository} first"));
    assert_eq!(list_dir("logs").count(), 1);
    let left: Vec<_> = partial.iter().filter(|path| path.exists()).collect();
    assert!(matches!(left[..], [path] if path.to_string_lossy().contains("/logs/second-")));
    expect_failure(addr, &format!("restore {repository} --until {}", times[0].0), 2, "before");
}
