//! Whom a certificate names. Its subject is `O=CLUSTER, OU=node or user, CN=NAME`.

use std::path::Path;

use coronet_net::client::tls::{TlsFileError, read_certificates};
use coronet_text::format_count;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::AttributeTypeAndValue;

use super::{SECONDS_PER_DAY, unix_seconds};
use crate::node::access::{NodeName, Principal};

pub const NODE_UNIT: &str = "node";
pub const USER_UNIT: &str = "user";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    pub cluster: String,
    pub unit: String,
    pub name: String,
    /// Unix time in seconds.
    pub expires_at: u64,
}

impl CertificateInfo {
    /// Does not verify the signature.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let subject = certificate.subject();
        Some(CertificateInfo {
            cluster: read_single_value(subject.iter_organization()),
            unit: read_single_value(subject.iter_organizational_unit()),
            name: read_single_value(subject.iter_common_name()),
            expires_at: read_expiry(&certificate),
        })
    }

    /// Returns at least one certificate.
    pub fn read_all(path: &Path) -> Result<Vec<Self>, TlsFileError> {
        let all: Option<_> = read_certificates(path)?.iter().map(|der| Self::parse(der)).collect();
        all.ok_or_else(|| TlsFileError::new(path, "a certificate in it is malformed"))
    }

    /// `None` if the certificate was issued for another cluster or another purpose.
    pub(crate) fn find_principal(&self, cluster: &str) -> Option<Principal> {
        match self.unit.as_str() {
            _ if self.cluster != cluster => None,
            NODE_UNIT => Some(Principal::Node(NodeName(self.name.clone()))),
            USER_UNIT => Some(Principal::User(self.name.clone())),
            _ => None,
        }
    }
}

fn read_expiry(certificate: &X509Certificate<'_>) -> u64 {
    u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0)
}

/// When the last of the `authorities` that `chain` names as an issuer expires. rustls ignores that
/// time, but clients that use OpenSSL refuse the chain from then on.
pub(super) fn find_authority_expiry(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> u64 {
    let [chain, authorities] = [chain, authorities].map(|all| {
        let parsed = all.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
        parsed.map(|(_, certificate)| certificate).collect::<Vec<_>>()
    });
    let issuers = authorities.iter().filter(|authority| {
        chain.iter().any(|issued| issued.issuer().as_raw() == authority.subject().as_raw())
    });
    issuers.map(read_expiry).max().unwrap_or(u64::MAX)
}

/// Returns a phrase such as "expires in 30 days".
pub fn describe_expiry(expires_at: u64) -> String {
    match expires_at.saturating_sub(unix_seconds()) {
        0 => "has expired".to_owned(),
        seconds => format!("expires in {}", format_count(seconds / SECONDS_PER_DAY, "day")),
    }
}

/// Empty if the attribute is missing or repeated: an authority may have checked only one value.
fn read_single_value<'a>(
    mut values: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>,
) -> String {
    match (values.next(), values.next()) {
        (Some(value), None) => value.as_str().unwrap_or_default().to_owned(),
        _ => String::new(),
    }
}
