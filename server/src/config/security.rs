//! Settings named `tls.*` and `auth.*`.

use std::path::PathBuf;

use super::ConfigError;
use crate::security::TlsFiles;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SecuritySettings {
    /// `tls.cert`: the node's certificate, followed by those of intermediate authorities.
    pub cert: Option<PathBuf>,
    /// `tls.key`: the private key of the node's certificate.
    pub key: Option<PathBuf>,
    /// `tls.ca`: the authorities that sign the certificates of nodes and users.
    pub ca: Option<PathBuf>,
    /// `auth.users`: the file of users. Without one, every client may do everything.
    pub users: Option<PathBuf>,
}

impl SecuritySettings {
    /// `None` if the node does not use TLS.
    pub(crate) fn tls_files(&self) -> Option<TlsFiles> {
        Some(TlsFiles { cert: self.cert.clone()?, key: self.key.clone()?, ca: self.ca.clone()? })
    }

    /// Whether all connections are encrypted and authenticated.
    pub fn is_complete(&self) -> bool {
        self.tls_files().is_some() && self.users.is_some()
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let has_tls_file = self.cert.is_some() || self.key.is_some() || self.ca.is_some();
        if has_tls_file && self.tls_files().is_none() {
            return Err(ConfigError::IncompleteTls);
        }
        Ok(())
    }
}
