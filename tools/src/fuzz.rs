//! Fuzz targets for all parsers of untrusted bytes.
//!
//! A target accepts any input and panics if it finds a bug. The fuzzer is in `fuzz/`, outside the
//! workspace; `tools/tests/bad_input/fuzz_corpus.rs` runs its corpus.

use std::error::Error;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use coronet_lsm::env::PAGE_BYTES;
use coronet_ring::PlacementTable;
use coronet_ring::gossip::message::Message;
use coronet_server::config::Config;
use coronet_server::data_dir::Identity;
use coronet_server::inspect::FileKind;
use coronet_server::security::certificate::CertificateInfo;
use coronet_server::security::users_file::{format_users, parse_users};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig, ServerConnection};

use crate::bench::driver::{Driver, ParsedReply};
use crate::bench::resp::RespDriver;
use crate::files::journal;

pub type Target = fn(&[u8]);

/// Returns all targets with their names, which are also the names of the corpus directories.
pub fn targets() -> Vec<(&'static str, Target)> {
    let local: [(&str, Target); 11] = [
        ("config_file", fuzz_config_file),
        ("users_file", fuzz_users_file),
        ("certificate", fuzz_certificate),
        ("tls_handshake", fuzz_tls_handshake),
        ("resp_reply", fuzz_resp_reply),
        ("identity", fuzz_identity),
        ("clean_shutdown", fuzz_clean_shutdown),
        ("cluster_view", fuzz_cluster_view),
        ("load_journal", fuzz_load_journal),
        ("placement_table", fuzz_placement_table),
        ("gossip_message", fuzz_gossip_message),
    ];
    let libraries = [
        coronet_net::fuzz::ENTRIES,
        coronet_peer::fuzz::ENTRIES,
        coronet_front_end::fuzz::ENTRIES,
        coronet_lsm::fuzz::ENTRIES,
    ]
    .into_iter()
    .flatten();
    libraries.copied().chain(local).collect()
}

fn fuzz_config_file(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = Config::default().apply_file("fuzz.toml", text);
    }
}

fn fuzz_users_file(bytes: &[u8]) {
    if let Ok(users) = parse_users(&String::from_utf8_lossy(bytes)) {
        let text = format_users(&users);
        assert_eq!(parse_users(&text).map(|users| format_users(&users)), Ok(text));
    }
}

fn fuzz_certificate(bytes: &[u8]) {
    let _ = ParsedCertificate::try_from(&CertificateDer::from(bytes));
    let _ = CertificateInfo::parse(bytes);
}

/// A client's bytes on a port with TLS. Reaches the messages that are not encrypted, which in
/// TLS 1.2 include the client's certificate.
fn fuzz_tls_handshake(mut bytes: &[u8]) {
    static CONFIG: LazyLock<Option<Arc<ServerConfig>>> =
        LazyLock::new(|| build_tls_config().ok().map(Arc::new));
    let Some(Ok(mut server)) = CONFIG.clone().map(ServerConnection::new) else {
        unreachable!("the TLS settings do not depend on the input")
    };
    while matches!(server.read_tls(&mut bytes), Ok(1..)) && server.process_new_packets().is_ok() {
        assert!(server.is_handshaking(), "recorded bytes have completed a handshake");
    }
}

fn build_tls_config() -> Result<ServerConfig, Box<dyn Error>> {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let mut authorities = RootCertStore::empty();
    authorities.add(own.cert.der().clone())?;
    let verifier =
        WebPkiClientVerifier::builder_with_provider(authorities.into(), default_provider().into());
    Ok(ServerConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
        .with_single_cert(vec![own.cert.der().clone()], key)?)
}

fn fuzz_resp_reply(mut bytes: &[u8]) {
    let mut driver = RespDriver::new("unused");
    while let Ok(ParsedReply::Reply { consumed, .. }) = driver.parse(&mut Default::default(), bytes)
    {
        assert!(consumed > 0);
        bytes = &bytes[consumed..];
    }
}

fn fuzz_identity(bytes: &[u8]) {
    let _ = Identity::decode(Path::new("node"), bytes);
    let _ = FileKind::Identity.read(&build_checksummed_page(bytes, 64));
}

fn fuzz_clean_shutdown(bytes: &[u8]) {
    let _ = FileKind::CleanShutdown.read(bytes);
    let _ = FileKind::CleanShutdown.read(&build_checksummed_page(bytes, 32));
}

/// Builds a page from the first `body_len` bytes, zero-padded, followed by a valid checksum.
fn build_checksummed_page(bytes: &[u8], body_len: usize) -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES];
    let used = bytes.len().min(body_len);
    page[..used].copy_from_slice(&bytes[..used]);
    let sum = coronet_crc::crc32c(&page[..body_len]);
    page[body_len..body_len + 4].copy_from_slice(&sum.to_le_bytes());
    page
}

/// Tries the input as the whole file and as its content.
fn fuzz_cluster_view(bytes: &[u8]) {
    let _ = FileKind::ClusterView.read(bytes);
    let check = xxhash_rust::xxh3::xxh3_64(bytes).to_le_bytes();
    let _ =
        FileKind::ClusterView.read(&build_checksummed_file(b"CORONETC", &[bytes, &check].concat()));
}

/// The format is described under "View of the cluster" in `docs/internals/FORMATS.md`.
fn build_checksummed_file(magic: &[u8; 8], content: &[u8]) -> Vec<u8> {
    let len = u32::try_from(content.len()).unwrap_or(u32::MAX).to_le_bytes();
    let sum = coronet_crc::crc32c(content).to_le_bytes();
    let mut file = [magic, &len[..], &sum, content].concat();
    file.resize(file.len().next_multiple_of(PAGE_BYTES), 0);
    file
}

fn fuzz_load_journal(bytes: &[u8]) {
    if let Ok(keys) = journal::parse(bytes) {
        let encoded: Vec<u8> =
            keys.iter().flat_map(|key| [journal::encode(key), b"\n".to_vec()].concat()).collect();
        assert_eq!(journal::parse(&encoded).as_ref(), Ok(&keys));
    }
}

/// Appends a valid checksum to the input.
fn fuzz_placement_table(bytes: &[u8]) {
    let check = xxhash_rust::xxh3::xxh3_64(bytes).to_le_bytes();
    let with_checksum = [bytes, &check].concat();
    if let Ok(table) = PlacementTable::decode(&with_checksum) {
        let mut encoded = Vec::new();
        table.encode(&mut encoded);
        assert_eq!(encoded, with_checksum);
    }
}

fn fuzz_gossip_message(bytes: &[u8]) {
    if let Some(message) = Message::decode(bytes) {
        let mut encoded = Vec::new();
        message.encode(&mut encoded);
        assert_eq!(Message::decode(&encoded), Some(message));
    }
}
