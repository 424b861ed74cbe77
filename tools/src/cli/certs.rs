//! `coronet certs`: an authority for a cluster, and the certificates of its nodes and users.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anstream::eprintln;
use clap::{Args, Subcommand};
use coronet_net::client::tls::load_fixed_mutual_config;
use coronet_net::client::tls::read_pem;
use coronet_server::config::ClusterSettings;
use coronet_server::security::certificate::{
    CertificateInfo, NODE_UNIT, USER_UNIT, describe_expiry,
};
use coronet_server::security::users_file::parse_name;
use coronet_server::security::{SECONDS_PER_DAY, unix_seconds};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SignatureAlgorithm,
};
use rustls::pki_types::{DnsName, ServerName};

use super::print;
use super::replace_file::{PUBLIC_MODE, SECRET_MODE, replace_file};
use crate::common::exit::{CliError, Exit};

const AUTHORITY_VALIDITY_DAYS: u64 = 3650;
/// Every TLS library supports P-256, and it signs faster than the larger curves.
const KEY_ALGORITHM: &SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;
/// Every node certificate names these hosts, so that commands on the node's machine work with the
/// default address.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Create or renew certificates. Creates the authority first if the directory has none.
    Create(CreateArgs),
    /// Show the subject and expiry of certificates. Exits with code 8 if one has expired.
    Show {
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Directory of the authority and the new files.
    dir: PathBuf,
    /// Certify for this cluster.name. Defaults to that of the authority, or to the setting's
    /// default.
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Certify a node for all IP addresses, host names and wildcards that nodes and clients dial. Can be
    /// repeated.
    #[arg(long, value_name = "HOST,..", value_parser = parse_hosts)]
    node: Vec<String>,
    /// Certify the one --node for an id that it got without TLS or under another first host.
    #[arg(long, value_name = "ID", value_parser = parse_node_id)]
    node_id: Option<String>,
    /// Certify a user who logs in without a password. Can be repeated.
    #[arg(long, value_name = "USER", value_parser = parse_name)]
    client: Vec<String>,
    /// Let the certificates expire after this many days.
    #[arg(long, default_value_t = 365)]
    #[arg(value_parser = clap::value_parser!(u64).range(..=AUTHORITY_VALIDITY_DAYS))]
    days: u64,
}

fn parse_hosts(text: &str) -> Result<String, String> {
    let is_valid = |host: &&str| match host.strip_prefix("*.") {
        // Clients refuse a wildcard right below a top-level domain.
        Some(domain) => domain.contains('.') && DnsName::try_from(domain).is_ok(),
        None => ServerName::try_from(*host).is_ok(),
    };
    if let Some(host) = text.split(',').find(|host| !is_valid(host)) {
        return Err(format!(
            "{host:?} is not an IP address or host name, or a wildcard such as *.db.example: leave out the port"
        ));
    }
    Ok(text.to_owned())
}

fn parse_node_id(text: &str) -> Result<String, String> {
    if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("use the 32 digits of a node id from coronet status".to_owned());
    }
    Ok(text.to_ascii_lowercase())
}

pub fn run(command: &CertsCommand) -> Result<Exit, CliError> {
    match command {
        CertsCommand::Create(args) => create_certificates(args),
        CertsCommand::Show { files } => {
            let mut exit = Exit::Ok;
            for path in files {
                if print_certificates(path)?.iter().any(|info| info.expires_at <= unix_seconds()) {
                    exit = Exit::Data;
                }
            }
            Ok(exit)
        }
    }
}

fn print_certificates(path: &Path) -> Result<Vec<CertificateInfo>, CliError> {
    let certificates = CertificateInfo::read_all(path)?;
    for CertificateInfo { cluster, unit, name, expires_at } in &certificates {
        let expiry = describe_expiry(*expires_at);
        let line = format!("{}: {unit} {name} of cluster {cluster}, {expiry}\n", path.display());
        print(line.as_bytes())?;
    }
    Ok(certificates)
}

fn create_certificates(args: &CreateArgs) -> Result<Exit, CliError> {
    if args.node_id.is_some() && args.node.len() != 1 {
        return Err(CliError::usage(format!(
            "--node-id names one node, but {} are given: give exactly one --node",
            args.node.len()
        )));
    }
    let ca_path = args.dir.join("ca.crt");
    let ca_key_path = ca_path.with_extension("key");
    if !ca_path.exists() && !ca_key_path.exists() {
        create_authority(args, &ca_path)?;
    }
    let authority = CertificateInfo::read_all(&ca_path)?.swap_remove(0);
    check_authority(&authority, &ca_path, args.days)?;
    let ca_key = KeyPair::from_pem(&read_pem(&ca_key_path)?)?;
    let issuer = Issuer::from_ca_cert_pem(&read_pem(&ca_path)?, ca_key)?;
    let issue = |unit: &str, name: &str, hosts: Vec<String>| {
        let info = CertificateInfo {
            cluster: args.cluster.clone().unwrap_or_else(|| authority.cluster.clone()),
            unit: unit.to_owned(),
            name: args.node_id.as_deref().filter(|_| unit == NODE_UNIT).unwrap_or(name).to_owned(),
            expires_at: (unix_seconds() + args.days * SECONDS_PER_DAY).min(authority.expires_at),
        };
        let mut params = build_params(&info, hosts)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if unit == NODE_UNIT {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        let path = args.dir.join(format!("{unit}-{}.crt", name.replace('*', "_")));
        store_certificate(&path, &params.signed_by(&key, &issuer)?, &key)
    };
    for node in &args.node {
        let hosts = node.split(',').chain(LOOPBACK_HOSTS).map(str::to_owned).collect();
        issue(NODE_UNIT, node.split(',').next().unwrap_or_default(), hosts)?;
    }
    for user in &args.client {
        issue(USER_UNIT, user, Vec::new())?;
    }
    Ok(Exit::Ok)
}

/// Fails if no node would accept the certificates that the authority at `path` issues now.
fn check_authority(authority: &CertificateInfo, path: &Path, days: u64) -> Result<(), CliError> {
    const ADVICE: &str = "replace the authority as docs/operating/SECURITY.md says";
    let name = path.display();
    let expiry = describe_expiry(authority.expires_at);
    let seconds_left = authority.expires_at.saturating_sub(unix_seconds());
    if seconds_left == 0 {
        return Err(CliError::new(Exit::Data, format!("the authority {name} {expiry}: {ADVICE}")));
    }
    if load_fixed_mutual_config(path, path, &path.with_extension("key")).is_err() {
        let text = format!(
            "ca.key is missing, unreadable, or not the key of the first certificate in {name}: \
             put that key back, or {ADVICE}"
        );
        return Err(CliError::new(Exit::Data, text));
    }
    if seconds_left.div_ceil(SECONDS_PER_DAY) < days {
        eprintln!("warning: the authority {expiry}, and its certificates with it; {ADVICE}");
    }
    Ok(())
}

fn create_authority(args: &CreateArgs, path: &Path) -> Result<(), CliError> {
    std::fs::create_dir_all(&args.dir)
        .map_err(|e| CliError::local(format!("cannot create {}", args.dir.display()), &e))?;
    let info = CertificateInfo {
        cluster: args.cluster.clone().unwrap_or_else(|| ClusterSettings::default().name),
        unit: "authority".to_owned(),
        // The timestamp distinguishes a new authority from the one it replaces.
        name: format!("ca-{}", unix_seconds()),
        expires_at: unix_seconds() + AUTHORITY_VALIDITY_DAYS * SECONDS_PER_DAY,
    };
    let mut params = build_params(&info, Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let key = KeyPair::generate_for(KEY_ALGORITHM)?;
    store_certificate(path, &params.self_signed(&key)?, &key)
}

fn build_params(info: &CertificateInfo, hosts: Vec<String>) -> Result<CertificateParams, CliError> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, &info.cluster);
    params.distinguished_name.push(DnType::OrganizationalUnitName, &info.unit);
    params.distinguished_name.push(DnType::CommonName, &info.name);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    // Valid since yesterday, for machines whose clocks are behind.
    params.not_before = epoch + Duration::from_secs(unix_seconds().saturating_sub(SECONDS_PER_DAY));
    params.not_after = epoch + Duration::from_secs(info.expires_at);
    Ok(params)
}

fn store_certificate(path: &Path, cert: &Certificate, key: &KeyPair) -> Result<(), CliError> {
    replace_file(&path.with_extension("key"), &key.serialize_pem(), SECRET_MODE)?;
    replace_file(path, &cert.pem(), PUBLIC_MODE)?;
    print_certificates(path).map(drop)
}

impl From<rcgen::Error> for CliError {
    fn from(error: rcgen::Error) -> CliError {
        let text = format!("cannot create a certificate: {error}; check ca.crt and ca.key");
        CliError::new(Exit::Data, text)
    }
}
