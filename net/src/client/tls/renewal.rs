//! Authorities and a client certificate that follow their files.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use super::TlsFileError;

type Load<T, const N: usize> = fn(&[PathBuf; N]) -> Result<Arc<T>, TlsFileError>;

/// A value from `N` files, which each handshake checks for new contents.
#[derive(Debug)]
pub(super) struct Renewed<T, const N: usize> {
    paths: [PathBuf; N],
    load: Load<T, N>,
    loaded: Mutex<Loaded<T>>,
}

#[derive(Debug)]
struct Loaded<T> {
    value: Arc<T>,
    fingerprints: Option<Vec<u64>>,
}

impl<T, const N: usize> Renewed<T, N> {
    pub(super) fn open(paths: [&Path; N], load: Load<T, N>) -> Result<Arc<Self>, TlsFileError> {
        let paths = paths.map(PathBuf::from);
        let loaded = Loaded { fingerprints: read_fingerprints(&paths), value: load(&paths)? };
        // The process may change its directory.
        let paths = paths.map(|path| std::path::absolute(&path).unwrap_or(path));
        Ok(Arc::new(Renewed { paths, load, loaded: Mutex::new(loaded) }))
    }

    fn lock(&self) -> MutexGuard<'_, Loaded<T>> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Arc<T> {
        Arc::clone(&self.lock().value)
    }

    /// Retains the previous value while the files are unusable, as in the middle of a renewal.
    fn refresh(&self) -> Arc<T> {
        let mut loaded = self.lock();
        let fingerprints = read_fingerprints(&self.paths);
        if fingerprints.is_some()
            && fingerprints != loaded.fingerprints
            && let Ok(value) = (self.load)(&self.paths)
        {
            *loaded = Loaded { value, fingerprints };
        }
        Arc::clone(&loaded.value)
    }
}

/// `None` if a file is unreadable or a pipe, which can be read only once.
fn read_fingerprints(paths: &[PathBuf]) -> Option<Vec<u64>> {
    let hash_file = |path: &PathBuf| {
        let contents = path.is_file().then(|| std::fs::read(path))?.ok()?;
        Some(coronet_model::key_hash(&contents))
    };
    paths.iter().map(hash_file).collect()
}

impl ResolvesClientCert for Renewed<CertifiedKey, 2> {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.refresh())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Leaves every decision to the verifier of rustls.
impl ServerCertVerifier for Renewed<WebPkiServerVerifier, 1> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.refresh().verify_server_cert(certificate, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().supported_verify_schemes()
    }
}
