//! The fixed bytes of a repository, and what commands do with the files of other releases.

use std::cell::Cell;
use std::sync::Arc;

use object_store::memory::InMemory;
use object_store::{ObjectStoreExt, PutMode};

use super::catalog::{Catalog, ChunkId, KeyspaceSettings, NodeCopy, StoredFile};
use super::change_log::{ChangeLog, RETRACTED};
use super::reader::BackupReader;
use super::remove::remove_backups;
use super::repository::{HEADER_PATH, encode_json, format_chunk_path};
use super::verify::verify_backup;
use super::{BackupError, Location, Repository};
use crate::fixed_bytes::pin_bytes;

const MANIFEST: &[u8] = include_bytes!("../../../lsm/tests/golden/current/MANIFEST-000001");

async fn create_repository(secret: Option<Vec<u8>>) -> (Location, Repository) {
    let location = Location { name: "memory".into(), store: Arc::new(InMemory::new()), secret };
    let repository = Repository::open_or_create(&location, 7).await.unwrap();
    (location, repository)
}

async fn store_file(repository: &Repository, path: &str, content: &[u8]) {
    repository.write_file(path, content.to_vec(), PutMode::Overwrite).await.unwrap();
}

async fn store_chunk(repository: &Repository, content: &[u8]) -> ChunkId {
    let id = repository.name_chunk(content);
    store_file(repository, &format_chunk_path(id), content).await;
    id
}

/// Stores a backup whose only file is a manifest.
async fn store_backup(repository: &Repository, name: &str, manifest: &[u8]) -> Catalog {
    let file = StoredFile {
        name: "MANIFEST-000001".into(),
        bytes: manifest.len() as u64,
        checksum: u128::MAX,
        chunks: vec![store_chunk(repository, manifest).await],
    };
    let engines = vec![store_chunk(repository, &encode_json(&[file])).await];
    let catalog = Catalog {
        name: name.into(),
        started_micros: 1,
        ended_micros: 2,
        partitions: 16,
        keyspaces: [("carts".into(), KeyspaceSettings([("n".into(), "3".into())].into()))].into(),
        feed_positions: [("carts".into(), "AQ".into())].into(),
        nodes: vec![NodeCopy { id: "a".into(), address: "a:4720".into(), engines }],
        missing_nodes: vec!["node b is down".into()],
        total_bytes: 5,
        read_bytes: 4,
        added_bytes: 3,
    };
    store_file(repository, &format!("backups/{name}"), &encode_json(&catalog)).await;
    catalog
}

async fn log_object(repository: &Repository, catalog: &Catalog, object: &[u8]) {
    let mut writer = ChangeLog::open(repository, catalog, "carts").await.unwrap().into_writer();
    writer.add_change(b"key", object);
    writer.complete_until = 6;
    writer.write_segment(b"position").await.unwrap();
}

async fn fail_verification(repository: &Repository, catalog: Catalog) -> BackupError {
    let reader = BackupReader::new(repository, catalog, 8 << 20).unwrap();
    verify_backup(reader, &Cell::new(0)).await.unwrap_err()
}

#[track_caller]
fn assert_unjudged(error: &BackupError, words: &str) {
    let text = error.to_string();
    assert!(
        text.contains(words) && !text.contains("damaged") && !text.contains("delete"),
        "{text}"
    );
}

async fn pin_files(prefix: &str, location: &Location, repository: &Repository) {
    for file in repository.list_files("").await.unwrap() {
        let bytes = location.store.get(&file.location).await.unwrap().bytes().await.unwrap();
        pin_bytes(&format!("{prefix}/{}", file.location), &bytes);
    }
}

#[tokio::test]
async fn repository_has_fixed_bytes() {
    let (location, repository) = create_repository(None).await;
    let catalog = store_backup(&repository, "first", b"content").await;
    log_object(&repository, &catalog, b"object").await;
    pin_files("backup", &location, &repository).await;
    let read = repository.read_catalog("first").await.unwrap();
    assert_eq!(encode_json(&read), encode_json(&catalog));
    let files = repository.read_engine_files(read.nodes[0].engines[0]).await.unwrap();
    assert_eq!(repository.read_chunk(files[0].chunks[0]).await.unwrap(), b"content");
    let log = ChangeLog::open(&repository, &read, "carts").await.unwrap();
    assert_eq!(log.read_position().await.unwrap().unwrap(), b"position");
    assert_eq!(log.complete_until(), 6);

    // Encrypted files have random nonces; the samples of the releases hold their format.
    let (location, repository) = create_repository(Some(vec![7; 32])).await;
    pin_files("encrypted_backup", &location, &repository).await;
}

#[tokio::test]
async fn header_is_older_newer_damaged_or_foreign() {
    let (location, _) = create_repository(None).await;
    for (header, words) in [
        (r#"{"format":0}"#, "an older build"),
        (r#"{"format":2,"id":[]}"#, "a newer release"),
        (r#"{"format":1,"i"#, "is damaged: restore it"),
        (r#"{"format":1}"#, "is damaged: restore it"),
        (r#"{"format":"1"}"#, "is damaged: restore it"),
        (r#"{"name":"x"}"#, "is not a repository"),
    ] {
        location.store.put(&HEADER_PATH.into(), header.into()).await.unwrap();
        let error = Repository::open_or_create(&location, 8).await.err().unwrap().to_string();
        assert!(error.contains(words), "{header}: {error}");
    }
}

#[tokio::test]
async fn added_members_are_ignored() {
    let (location, repository) = create_repository(None).await;
    let header = r#"{"format":1,"id":"0000000000000007","added":1}"#;
    location.store.put(&HEADER_PATH.into(), header.into()).await.unwrap();
    let catalog = store_backup(&repository, "first", b"content").await;
    let mut members = serde_json::to_value(&catalog).unwrap();
    members["added"] = 1.into();
    members["nodes"][0]["added"] = 1.into();
    store_file(&repository, "backups/first", &encode_json(&members)).await;
    let read = Repository::open(&location).await.unwrap().read_catalog("first").await.unwrap();
    assert_eq!(encode_json(&read), encode_json(&catalog));
    let list = br#"[{"name":"a","bytes":0,"checksum":0,"chunks":[],"added":1}]"#;
    let list = store_chunk(&repository, list).await;
    assert_eq!(repository.read_engine_files(list).await.unwrap()[0].name, "a");
}

#[tokio::test]
async fn removal_deletes_nothing_if_a_remaining_backup_is_unreadable() {
    let (_, repository) = create_repository(None).await;
    let old = store_backup(&repository, "old", b"old").await;
    log_object(&repository, &old, b"object").await;
    let new = store_backup(&repository, "new", b"new").await;
    for path in [format_chunk_path(new.nodes[0].engines[0]), "backups/new".into()] {
        store_file(&repository, &path, b"another layout").await;
        let before = repository.list_files("").await.unwrap();
        let error = remove_backups(&repository, &["old".into()]).await.unwrap_err();
        assert_unjudged(&error, "a newer release");
        assert_eq!(repository.list_files("").await.unwrap(), before);
    }
    assert_eq!(remove_backups(&repository, &["new".into()]).await.unwrap(), 2);
}

#[tokio::test]
async fn engine_of_another_release_is_not_called_damaged() {
    let (_, repository) = create_repository(None).await;
    for (version, words) in [(1, "an older build"), (99, "a newer release")] {
        let mut manifest = MANIFEST.to_vec();
        manifest[8] = version;
        let catalog = store_backup(&repository, "first", &manifest).await;
        assert_unjudged(&fail_verification(&repository, catalog).await, words);
    }
}

#[tokio::test]
async fn change_log_of_a_newer_release_is_not_called_damaged() {
    let (_, repository) = create_repository(None).await;
    let catalog = store_backup(&repository, "first", b"content").await;
    log_object(&repository, &catalog, &[99, 0, 0, 0, 0, 0, 0, 0]).await;
    assert_unjudged(&fail_verification(&repository, catalog.clone()).await, "a newer release");
    let segments = repository.list_files("logs").await.unwrap();
    store_file(&repository, segments[0].location.as_ref(), b"another layout").await;
    assert_unjudged(&fail_verification(&repository, catalog).await, "a newer release");
}

#[tokio::test]
async fn log_reaches_only_the_times_since_a_step_back() {
    let (_, repository) = create_repository(None).await;
    let catalog = store_backup(&repository, "first", b"content").await;
    let mut writer = ChangeLog::open(&repository, &catalog, "carts").await.unwrap().into_writer();
    for (position, time) in (0_u8..).zip([90, RETRACTED, 40, 50, 60]) {
        writer.complete_until = time;
        writer = writer.write_segment(&[position]).await.unwrap();
    }
    let mut log = ChangeLog::open(&repository, &catalog, "carts").await.unwrap();
    assert_eq!(log.complete_until(), 60);
    assert!(matches!(log.truncate_after(70), Err(BackupError::LogEnds { .. })));
    log.truncate_after(45).unwrap();
    assert_eq!(log.read_position().await.unwrap(), Some(vec![3]));
}
