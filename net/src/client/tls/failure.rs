//! Says whose certificate has ended a handshake, and what to do.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// The text of a failed handshake, with cause and remedy if either side has refused a certificate.
pub fn describe_failure(error: &io::Error) -> String {
    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(cause)) => advise_on_remote_certificate(cause),
        Some(Error::AlertReceived(alert)) => advise_on_own_certificate(*alert),
        _ => None,
    };
    advice.map_or_else(|| error.to_string(), |advice| format!("{advice} ({error})"))
}

fn advise_on_remote_certificate(cause: &CertificateError) -> Option<&'static str> {
    Some(match cause {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the other side's certificate or its intermediate authority has expired: renew it there"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the other side's certificate is not valid yet: check the clocks here and at its issuer"
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the other side's certificate is from an authority that is not trusted here: if the \
             authority was replaced, update the outdated ca.crt or certificate"
        }
        _ => return None,
    })
}

fn advise_on_own_certificate(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::CertificateExpired => {
            "this side's certificate has expired or is not valid yet: renew it together with its \
             key, or check the clocks"
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "this side's certificate is from an authority that the other side does not trust: if \
             the authority was replaced, update the outdated ca.crt or certificate"
        }
        AlertDescription::UnsupportedCertificate => {
            "this side's certificate was issued for another purpose: check its extended key usage"
        }
        _ => return None,
    })
}
