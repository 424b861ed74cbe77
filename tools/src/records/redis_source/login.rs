//! The address of a Redis, and the password or certificate for it.

use std::path::Path;

use coronet_net::client::tls::read_pem;
use redis::{
    Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, TlsCertificates,
};

use crate::common::exit::{CliError, Exit};
use crate::records::args::ImportArgs;

pub fn build_client(url: &str, args: &ImportArgs) -> Result<Client, CliError> {
    let info = parse_url(url)?;
    if args.redis_ca.is_none() && args.redis_cert.is_none() {
        return Client::open(info).map_err(CliError::usage);
    }
    if !matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
        return Err(CliError::usage("--redis-ca and --redis-cert need TLS: write rediss://"));
    }
    let mut client_tls = None;
    if let Some(cert) = &args.redis_cert {
        let key = args.redis_cert_key.clone().unwrap_or_else(|| cert.with_extension("key"));
        client_tls = Some(ClientTlsConfig { client_cert: read(cert)?, client_key: read(&key)? });
    }
    let root_cert = args.redis_ca.as_deref().map(read).transpose()?;
    Client::build_with_tls(info, TlsCertificates { client_tls, root_cert }).map_err(|error| {
        let advice = "give --redis-ca, --redis-cert and --redis-cert-key as PEM without a password";
        CliError::new(Exit::Data, format!("{error}: {advice}"))
    })
}

fn read(path: &Path) -> Result<Vec<u8>, CliError> {
    read_pem(path).map(Vec::from).map_err(|error| CliError::new(Exit::Data, error.to_string()))
}

/// The error leaves out the URL, which may have a password.
fn parse_url(url: &str) -> Result<ConnectionInfo, CliError> {
    let info = url.into_connection_info().map_err(|_| {
        CliError::usage(
            "invalid URL: write redis://HOST, or redis://USER:PASSWORD@HOST:PORT/DB with special \
             characters as %XX",
        )
    })?;
    // Each command of the login adds one timeout to the wait for a silent server.
    let settings = info.redis_settings().clone().set_skip_set_lib_name();
    let settings = settings.set_db(find_database(url, &info)?);
    Ok(info.set_redis_settings(match std::env::var("REDISCLI_AUTH") {
        Ok(password) if settings.password().is_none() && !password.is_empty() => {
            settings.set_password(password)
        }
        _ => settings,
    }))
}

/// Refuses the parts of a URL that the client would ignore, and takes `?db=N` as redis-py does.
fn find_database(url: &str, info: &ConnectionInfo) -> Result<i64, CliError> {
    let refuse = |cause: &str| {
        CliError::usage(format!("the URL {cause}: write redis://USER:PASSWORD@HOST:PORT/DB"))
    };
    let url = redis::parse_redis_url(url).ok_or_else(|| refuse("is invalid"))?;
    if url.fragment().is_some() && !matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
        return Err(refuse("has a #, which is %23 in a password"));
    }
    let is_socket = matches!(info.addr(), ConnectionAddr::Unix(_));
    let has_path = !is_socket && !url.path().trim_matches('/').is_empty();
    let mut db = has_path.then(|| info.redis_settings().db());
    for (name, value) in url.query_pairs() {
        match &*name {
            "db" => {
                let number = value.parse().map_err(|_| refuse("has a db that is no number"))?;
                if *db.get_or_insert(number) != number {
                    return Err(refuse("names two databases"));
                }
            }
            "protocol" => {}
            "user" | "pass" if is_socket => {}
            _ => return Err(refuse("has another parameter than db and protocol")),
        }
    }
    Ok(db.unwrap_or(0))
}
