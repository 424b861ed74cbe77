//! TLS settings of a client, and the PEM files that they are read from.

mod failure;
mod renewal;

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::{WantsClientCert, WebPkiServerVerifier};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::address::Address;
use crate::text_file::decode_text;
pub use failure::describe_failure;
use renewal::Renewed;
pub use rustls;

/// A file with certificates or a key cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot use {}: {cause}; `coronet certs create` generates suitable files", path.display())]
pub struct TlsFileError {
    path: PathBuf,
    cause: String,
}

impl TlsFileError {
    /// `cause` says what is wrong with the file at `path`.
    pub fn new(path: &Path, cause: impl Display) -> Self {
        TlsFileError { path: path.to_owned(), cause: cause.to_string() }
    }

    /// rustls has refused the key at `path` for its certificate.
    pub fn for_key(path: &Path, error: &rustls::Error) -> Self {
        match error {
            rustls::Error::InconsistentKeys(_) => Self::new(
                path,
                "it is the key of another certificate: copy both files of a renewal",
            ),
            _ => Self::new(path, error),
        }
    }
}

/// Loads settings that accept nodes whose certificates are signed by an authority in the file `ca`.
///
/// Each new connection uses the present contents of the file, or else the last usable ones.
pub fn load_config(ca: &Path) -> Result<Arc<ClientConfig>, TlsFileError> {
    Ok(Arc::new(start_config(ca)?.with_no_client_auth()))
}

/// Like [`load_config`], for a client that logs in with a certificate. Follows all three files.
pub fn load_mutual_config(
    ca: &Path,
    cert: &Path,
    key: &Path,
) -> Result<Arc<ClientConfig>, TlsFileError> {
    let config = start_config(ca)?;
    let certificate = Renewed::open([cert, key], |[cert, key]| {
        let pair =
            CertifiedKey::from_der(read_certificates(cert)?, read_key(key)?, &default_provider());
        pair.map(Arc::new).map_err(|error| TlsFileError::for_key(key, &error))
    })?;
    Ok(Arc::new(config.with_client_cert_resolver(certificate)))
}

/// Like [`load_mutual_config`], but reads the files once, for a caller that checks each renewal.
pub fn load_fixed_mutual_config(
    ca: &Path,
    cert: &Path,
    key: &Path,
) -> Result<Arc<ClientConfig>, TlsFileError> {
    let config = select_versions(ca)?.with_root_certificates(read_authorities(ca)?);
    let config = config.with_client_auth_cert(read_certificates(cert)?, read_key(key)?);
    config.map(Arc::new).map_err(|error| TlsFileError::for_key(key, &error))
}

fn start_config(ca: &Path) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TlsFileError> {
    let verifier = Renewed::open([ca], |[ca]| {
        let authorities = Arc::new(read_authorities(ca)?);
        let builder =
            WebPkiServerVerifier::builder_with_provider(authorities, default_provider().into());
        builder.build().map_err(|error| TlsFileError::new(ca, error))
    })?;
    Ok(select_versions(ca)?.dangerous().with_custom_certificate_verifier(verifier))
}

fn select_versions(ca: &Path) -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, TlsFileError> {
    ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsFileError::new(ca, error))
}

/// Returns the text of a PEM file without indentation and byte order marks, of which joined files
/// have several. The text between the sections may have any encoding.
pub fn read_pem(path: &Path) -> Result<String, TlsFileError> {
    let bytes = std::fs::read(path).map_err(|error| TlsFileError::new(path, error))?;
    let text = decode_text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    Ok(text.replace('\u{feff}', "").lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

/// Returns at least one certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(read_pem(path)?.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| TlsFileError::new(path, error))?;
    if certificates.is_empty() {
        return Err(TlsFileError::new(path, "it has no certificate in PEM format"));
    }
    Ok(certificates)
}

/// Returns the first private key of the file, which must not be encrypted.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsFileError> {
    PrivateKeyDer::from_pem_slice(read_pem(path)?.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound => {
            TlsFileError::new(path, "it has no unencrypted key in PEM format")
        }
        _ => TlsFileError::new(path, error),
    })
}

/// Trusts every certificate of the file.
pub fn read_authorities(path: &Path) -> Result<RootCertStore, TlsFileError> {
    let mut authorities = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        authorities.add(certificate).map_err(|error| TlsFileError::new(path, error))?;
    }
    Ok(authorities)
}

/// The name that the certificate of the node at `host:port` must have.
pub fn parse_server_name(address: &str) -> io::Result<ServerName<'static>> {
    let address = Address::parse(address).map_err(io::Error::other)?;
    ServerName::try_from(address.host).map_err(io::Error::other)
}

/// Performs the handshake. The node's certificate must name `host`.
pub(super) async fn encrypt_stream(
    config: &Arc<ClientConfig>,
    host: &str,
    stream: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    let name = parse_server_name(host)?;
    let connected = TlsConnector::from(Arc::clone(config)).connect(name, stream).await;
    connected.map_err(|error| io::Error::new(error.kind(), describe_failure(&error)))
}
