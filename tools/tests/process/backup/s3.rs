//! A repository on S3, through outages, lost replies, slow links and missing rights.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use coronet_backup::{Location, Repository, RetryPolicy};
use coronet_probe::{AVAILABLE, Bug, Watch};
use object_store::prefix::PrefixStore;

use super::fault_proxy::Fault;
use super::s3_server::Bucket;
use super::{assert_same_contents, connect, read_samples, wait_for_tables, write_samples};
use crate::cluster::wait_until;
use crate::support::{Background, Server};
use crate::{expect_exit, start_node};

/// Exceeds the 11 attempts that `object_store` makes by default.
const OUTAGE_REQUESTS: usize = 12;

#[test]
#[ignore = "needs .ci/install-seaweedfs"]
fn encrypted_backup_is_pruned_verified_and_restored_through_outages() {
    let Some(s3) = Bucket::open() else { return };
    let (scratch, source) = start_node();
    let key = scratch.path().join("key");
    std::fs::write(&key, [1; 32]).unwrap();
    let repository = format!("s3://backups/some/prefix --key-file {}", key.display());
    s3.create_folder("some/prefix");
    s3.create_folder("some/prefix/backups");
    s3.run_line(&source.addr, &format!("backup create {repository} empty"));
    write_samples(&connect(&source.addr));
    let run_through_outage = |addr: &str, line: String| {
        s3.proxy.schedule_outage("/chunks/", OUTAGE_REQUESTS);
        s3.expect_exit(addr, &line, 0, "trying again");
    };
    run_through_outage(&source.addr, format!("backup create {repository} full"));
    s3.run_line(&source.addr, &format!("backup rm {repository} empty"));
    let listing = s3.run_line(&source.addr, &format!("backup ls {repository}"));
    assert!(listing.contains("full") && !listing.contains("empty"), "{listing}");
    run_through_outage(&source.addr, format!("backup verify {repository}"));
    let (_scratch, target) = start_node();
    run_through_outage(&target.addr, format!("restore {repository}"));
    assert_same_contents(&read_samples(&target.addr), &read_samples(&source.addr));
}

#[test]
#[ignore = "needs .ci/install-seaweedfs"]
fn create_and_follow_go_on_in_an_append_only_bucket_that_loses_replies() {
    let Some(s3) = Bucket::open() else { return };
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    connect(addr).alter_keyspace("default", &[("feed", "16MiB")]).unwrap();
    let mut seen = BTreeSet::new();
    s3.proxy.set_rule(move |request| match (&request[..3], seen.insert(request.to_owned())) {
        ("GET", is_first) => is_first.then_some(Fault::CutReply),
        ("HEA", _) => None,
        ("PUT", true) => Some(Fault::LoseReply),
        // The server itself refuses to repeat a conditional PUT.
        ("PUT", false) if !request.contains("/chunks/") && !request.contains("/locks/") => None,
        _ => Some(Fault::Refuse(403)),
    });
    s3.run_line(addr, "backup create s3://backups/lossy first");
    s3.run_line(addr, "backup create s3://backups/lossy second");
    s3.expect_exit(addr, "backup rm s3://backups/lossy first", 7, "their rights");
    let follow = "backup follow s3://backups/lossy --interval 1";
    let follower = Background::start(&mut s3.build_command(addr, follow));
    let write_and_wait = |key: &[u8], count: &str| {
        connect(addr).put(key, b"value").unwrap();
        let verify = || s3.run_line(addr, "backup verify s3://backups/lossy");
        wait_until("the key is logged", || verify().contains(count));
    };
    write_and_wait(b"first", " 1 key");
    let mut refusals = std::iter::repeat_n(Fault::Refuse(503), OUTAGE_REQUESTS);
    s3.proxy.set_rule(move |request| request.starts_with("PUT").then(|| refusals.next())?);
    write_and_wait(b"second", " 2 keys");
    assert!(follower.read_log().contains("trying again"));
}

#[test]
#[ignore = "needs .ci/install-seaweedfs"]
fn exit_code_tells_an_outage_from_what_needs_a_person() {
    let Some(s3) = Bucket::open() else { return };
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    s3.run_line(addr, "backup create s3://backups/codes first");
    // The first chunk lists the files; the engine reads the second.
    for (intact, status, code, message) in [
        (0, 503, 5, "is back"),
        (1, 503, 5, "is back"),
        (1, 403, 7, "rights"),
        (1, 404, 8, "missing"),
    ] {
        let mut chunks = 0;
        s3.proxy.set_rule(move |request| {
            chunks += usize::from(request.contains("/chunks/"));
            (chunks > intact).then_some(Fault::Refuse(status))
        });
        s3.expect_exit(addr, "backup verify s3://backups/codes --retry-for 0s", code, message);
    }
    for (status, code, message) in [(500, 6, "whether the backup exists"), (507, 8, "free some")] {
        s3.proxy
            .set_rule(move |request| request.ends_with("/second").then_some(Fault::Refuse(status)));
        let create = "backup create s3://backups/codes second --retry-for 0s";
        s3.expect_exit(addr, create, code, message);
    }
    let list = || s3.build_command(addr, "backup ls s3://backups/codes");
    for (name, value, code, message) in [
        ("AWS_SECRET_ACCESS_KEY", "wrong", 7, "credentials"),
        ("AWS_ACCESS_KEY_ID", "dummy\r", 2, "AWS_ACCESS_KEY_ID"),
        ("AWS_ALLOW_HTTP", "false", 2, "AWS_ALLOW_HTTP=true"),
        ("AWS_ENDPOINT_URL", s3.proxy.url.trim_start_matches("http://"), 2, "use a URL"),
    ] {
        expect_exit(list().env(name, value), code, message);
    }
    expect_exit(
        list().env("AWS_PROFILE", "shop").env_remove("AWS_ACCESS_KEY_ID"),
        2,
        "no profiles",
    );
}

#[test]
#[ignore = "needs .ci/install-seaweedfs"]
fn uploads_have_the_checksum_that_object_lock_needs_unless_it_is_turned_off() {
    let Some(s3) = Bucket::open() else { return };
    let (_scratch, node) = start_node();
    for is_locked in [true, false] {
        s3.proxy.set_rule(move |request| {
            request.starts_with("PUT").then_some(Fault::ExpectChecksum(is_locked))
        });
        let line = format!("backup create s3://backups/checksums {is_locked}");
        let [mut usual, mut without] = [(); 2].map(|()| s3.build_command(&node.addr, &line));
        without.env("AWS_CHECKSUM_ALGORITHM", "none");
        let (right, wrong) =
            if is_locked { (&mut usual, &mut without) } else { (&mut without, &mut usual) };
        expect_exit(wrong, 8, "set AWS_CHECKSUM_ALGORITHM");
        expect_exit(right, 0, "");
    }
}

#[test]
#[ignore = "needs .ci/install-seaweedfs"]
fn object_lock_retains_shared_chunks_as_long_as_new_ones() {
    let Some(s3) = Bucket::open() else { return };
    let scratch = tempfile::tempdir().unwrap();
    let node = Server::start_with(scratch.path(), &[("CORONET_MEMORY_MEMTABLE", "1 MiB")]);
    let addr = &node.addr;
    connect(addr).alter_keyspace("default", &[("compaction", "fifo(max=1GiB)")]).unwrap();
    write_samples(&connect(addr));
    wait_for_tables(addr);
    s3.create_locked_bucket("locked");
    // A longer default retention stands in for the days between two backups.
    // The last one is shorter, so the bucket refuses to set it.
    for (days, refusal) in [
        (2, None),
        (4, None),
        (6, Some(("PUT", 403, 7))),
        (8, Some(("GET", 403, 7))),
        (10, Some(("PUT", 400, 8))),
        (3, None),
    ] {
        s3.set_default_retention("locked", days);
        s3.proxy.set_rule(move |request| match refusal {
            _ if !request.contains("retention") => None,
            Some((method, status, _)) if request.starts_with(method) => Some(Fault::Refuse(status)),
            _ => request.starts_with("PUT").then_some(Fault::ExpectMd5),
        });
        let mut line = format!("backup create s3://locked/shop after-{days} --retry-for 20s");
        if let Some((_, _, code)) = refusal {
            s3.expect_exit(addr, &line, code, "s3:PutObjectRetention");
            line += " --full";
        }
        s3.run_line(addr, &line);

        let needed = Arc::new(Mutex::new(BTreeSet::new()));
        let paths = Arc::clone(&needed);
        s3.proxy.set_rule(move |request| {
            let path = request.strip_prefix("GET /").filter(|path| !path.contains('?'))?;
            paths.lock().unwrap().insert(path.to_owned());
            None
        });
        s3.run_line(addr, &format!("backup verify s3://locked/shop after-{days}"));
        let needed = needed.lock().unwrap().clone();
        assert!(needed.len() > 5, "{needed:?}");
        let day_before = SystemTime::now() + Duration::from_hours(24) * (days - 1);
        for path in needed {
            assert!(s3.read_retention(&path) > day_before, "{path} after {days} days");
        }
    }
}

/// The proxy stands in for every provider. The relative URI of a task has a fixed host, and is left out.
#[test]
#[ignore = "needs .ci/install-seaweedfs"]
fn incomplete_or_unusable_credentials_are_named_at_once() {
    const KEYS: &str = r#"{"AccessKeyId": "dummy", "SecretAccessKey": "dummy", "Token": "",
        "Expiration": "2999-01-01T00:00:00Z"}"#;
    let Some(s3) = Bucket::open() else { return };
    s3.proxy.set_rule(|request| match request {
        "GET /keys" => Some(Fault::Answer(KEYS)),
        _ if request.contains("/backups") => Some(Fault::Refuse(404)),
        _ => Some(Fault::Refuse(403)),
    });
    let [file, line] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&line, "dummy\n").unwrap();
    std::fs::write(&file, "dummy").unwrap();
    let url = format!("{}/keys", s3.proxy.url);
    let uri = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str());
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap());
    let identity = ("AWS_WEB_IDENTITY_TOKEN_FILE", "/nonexistent");
    let role = ("AWS_ROLE_ARN", "dummy");
    for (variables, code, message) in [
        (&[uri][..], 2, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE is not"),
        (&[token], 2, "AWS_CONTAINER_CREDENTIALS_FULL_URI is not"),
        (&[identity, (role.0, "")], 2, "AWS_ROLE_ARN is not"),
        (&[role], 2, "AWS_WEB_IDENTITY_TOKEN_FILE is not"),
        (&[("AWS_ACCESS_KEY_ID", "dummy")], 2, "AWS_SECRET_ACCESS_KEY is not"),
        (&[uri, (token.0, line.path().to_str().unwrap())], 2, "line end"),
        (&[(uri.0, url.trim_start_matches("http://")), token], 2, "use a URL"),
        (&[identity, role], 7, "check AWS_WEB_IDENTITY_TOKEN_FILE"),
        (&[uri, (token.0, "/nonexistent")], 7, "check AWS_CONTAINER"),
        (&[(uri.0, s3.proxy.url.as_str()), token], 7, "check AWS_CONTAINER"),
        (&[("AWS_SKIP_SIGNATURE", "false")], 7, "no keys for S3"),
        (&[uri, token, role, ("AWS_ACCESS_KEY_ID", "")], 8, "is not a repository"),
    ] {
        let mut command = s3.build_command("", "backup ls s3://backups/roles --retry-for 0s");
        command.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
        command.env("AWS_ENDPOINT_URL_STS", &s3.proxy.url).envs(variables.iter().copied());
        expect_exit(&mut command, code, message);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn can_create_repository(s3: &Bucket, prefix: &str) -> bool {
    let store = Arc::new(PrefixStore::new(s3.connect(), prefix));
    let location = Location { name: prefix.into(), store, secret: None };
    let mut policy = RetryPolicy::new(Duration::from_secs(60));
    policy.request_timeout = Duration::from_millis(50);
    Repository::open_or_create_with(&location, 7, policy).await.is_ok()
}

#[test]
#[ignore = "needs .ci/install-seaweedfs"]
fn link_that_is_slower_than_the_timeout_gets_more_time() {
    let Some(s3) = Bucket::open() else { return };
    s3.proxy.set_rule(|_| Some(Fault::DelayReply(Duration::from_millis(80))));
    assert!(can_create_repository(&s3, "slow"));
}

#[test]
#[ignore = "needs .ci/install-seaweedfs"]
fn outage_finds_the_seeded_bug() {
    let Some(s3) = Bucket::open() else { return };
    for bug in [AVAILABLE.then_some(Bug::OutageEndsBackup), None] {
        let _watch = Watch::start(bug);
        s3.proxy.schedule_outage("", 3);
        assert_eq!(can_create_repository(&s3, "seeded"), bug.is_none());
    }
}
