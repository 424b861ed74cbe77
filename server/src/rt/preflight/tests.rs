use super::data_dir::LOCK_FILE;
use super::*;

fn has_passed(findings: &[Finding]) -> bool {
    findings.iter().all(|found| found.result.is_ok())
}

fn build_requirements(data_dir: PathBuf) -> Requirements {
    Requirements {
        data_dir,
        client_address: None,
        front_end_addresses: Vec::new(),
        peer_address: None,
        cores: 1,
        open_files: 64,
        free_bytes: 1,
        has_data: false,
        needs_durable_disk: false,
    }
}

#[test]
fn kernel_releases_compare_as_numbers() {
    assert_eq!(parse_version("6.18.44-fc"), Some((6, 18)));
    assert!(parse_version("5.15.0").is_some_and(|version| version < MIN_KERNEL));
    assert!(parse_version("6.1").is_some_and(|version| version >= MIN_KERNEL));
    assert_eq!(parse_version("unknown"), None);
}

#[test]
fn directory_and_port_in_use_have_own_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut requirements = build_requirements(dir.path().join("node"));
    let first = prepare_start(&requirements).unwrap();
    let again = prepare_start(&requirements).unwrap_err();
    assert_eq!(again.exit_code(), 77, "{again}");
    drop(first);
    requirements.client_address = Some(taken.local_addr().unwrap());
    let port = prepare_start(&requirements).unwrap_err();
    assert_eq!(port.exit_code(), 78, "{port}");
}

#[test]
fn check_all_leaves_no_files_behind() {
    let dir = tempfile::tempdir().unwrap();
    let mut requirements = build_requirements(dir.path().join("not/yet"));
    assert!(has_passed(&check_all(&requirements)));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    fs::create_dir_all(&requirements.data_dir).unwrap();
    drop(prepare_start(&requirements).unwrap());
    assert!(has_passed(&check_all(&requirements)));
    assert!(requirements.data_dir.join(LOCK_FILE).exists(), "the lock of a node that was there");
    // The last ancestor of a relative path is the working directory, which must stay.
    requirements.data_dir = PathBuf::from("relative-data-dir");
    assert!(has_passed(&check_all(&requirements)));
    assert!(!requirements.data_dir.exists());
}

#[test]
fn open_files_cover_connections_and_engines() {
    assert_eq!(count_required_files(12_000, 2), 12_000 + 2 * FILES_PER_CORE);
    assert_eq!(count_required_files(u64::MAX, 1), u64::MAX);
    // Besides SSTables, an engine has some 100 WAL segments, checkpoints and compactions open.
    let tables = coronet_lsm::Options::default().max_open_tables as u64;
    assert!(tables + 200 <= FILES_PER_CORE, "{tables} SSTables");
}

#[test]
fn cores_share_the_files_that_connections_leave() {
    assert_eq!(count_open_tables(3048, 1000, 2), 768);
    assert_eq!(count_open_tables(100, 1000, 2), 768, "the start fails later, with advice");
    assert_eq!(count_open_tables(13_048, 1000, 2), 5768);
    assert_eq!(count_open_tables(u64::MAX, 1000, 2), 768 + (64 << 10));
}

#[test]
fn soft_limit_of_open_files_is_raised_to_the_hard_limit() {
    check_open_files(1).unwrap();
    let limit = getrlimit(Resource::Nofile);
    assert_eq!(limit.current, limit.maximum);
}

#[test]
fn full_disk_prevents_only_the_first_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut requirements =
        Requirements { free_bytes: u64::MAX, ..build_requirements(dir.path().to_owned()) };
    assert_eq!(prepare_start(&requirements).unwrap_err().exit_code(), 76);
    requirements.has_data = true;
    drop(prepare_start(&requirements).unwrap());
    let space = check_all(&requirements).into_iter().find(|found| found.name == "space").unwrap();
    assert!(space.result.unwrap().contains("free space there"));
}

#[test]
fn each_failure_is_one_line_with_a_fix() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), b"").unwrap();
    let impossible = Requirements {
        client_address: Some("192.0.2.1:1".parse().unwrap()),
        cores: usize::MAX >> 40,
        open_files: u64::MAX,
        free_bytes: u64::MAX,
        ..build_requirements(dir.path().join("file"))
    };
    let failed: Vec<_> =
        check_all(&impossible).into_iter().filter_map(|found| found.result.err()).collect();
    let codes: Vec<_> = failed.iter().map(StartError::exit_code).collect();
    assert!([79, 73, 74, 78].iter().all(|code| codes.contains(code)), "{codes:?}");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer_address = Some(taken.local_addr().unwrap());
    let found = check_all(&Requirements { peer_address, ..impossible.clone() });
    let port = found.iter().find(|found| found.name == "peer port").unwrap();
    assert_eq!(port.result.as_ref().unwrap_err().exit_code(), 78);
    for error in &failed {
        let line = error.to_string();
        assert!(line.contains("; fix: ") && !line.contains('\n'), "{line}");
    }
    let full = check_space(dir.path(), u64::MAX).unwrap_err();
    assert_eq!(full.exit_code(), 76);
}
