//! The two forms of the option `tls`.

use std::path::PathBuf;
use std::sync::Arc;

use coronet_net::client::tls::{load_config, load_mutual_config};
use pyo3::exceptions::{PyOSError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};

use crate::arguments::refuse_value;

/// Follows a failed login or handshake: whether a context has a certificate cannot be asked.
pub const CONTEXT_ADVICE: &str = "only the loaded authorities of an SSLContext are used: for a \
                                  client certificate, pass tls=coronet.TlsFiles(ca, cert, key)";

/// A value for the option `tls`: each new connection uses the present contents of the files.
///
/// `ca` has the trusted authorities. `cert` logs its user in; `key` defaults to the file with the
/// extension `.key` beside it. Raises `OSError` if the files are unusable. If they become so later,
/// as in the middle of a renewal, the previous contents stay in use.
#[pyclass(frozen, module = "coronet")]
pub struct TlsFiles(pub Arc<ClientConfig>);

#[pymethods]
impl TlsFiles {
    #[new]
    #[pyo3(signature = (ca, cert=None, key=None))]
    fn new(ca: PathBuf, cert: Option<PathBuf>, key: Option<PathBuf>) -> PyResult<Self> {
        let loaded = match (cert, key) {
            (None, None) => load_config(&ca),
            (None, Some(_)) => {
                return Err(PyValueError::new_err("key needs a certificate: set cert"));
            }
            (Some(cert), key) => {
                load_mutual_config(&ca, &cert, &key.unwrap_or_else(|| cert.with_extension("key")))
            }
        };
        loaded.map(TlsFiles).map_err(|error| PyOSError::new_err(error.to_string()))
    }
}

/// Trusts the authorities of an `SSLContext`, and refuses one that would check more or less.
pub fn convert_context(context: &Bound<'_, PyAny>) -> PyResult<Arc<ClientConfig>> {
    let ssl = context.py().import("ssl")?;
    if !context.is_instance(&ssl.getattr("SSLContext")?)? {
        return Err(refuse_value("tls", context, "coronet.TlsFiles or an ssl.SSLContext"));
    }
    let revocation = ssl.getattr("VERIFY_CRL_CHECK_CHAIN")?;
    if !context.getattr("check_hostname")?.is_truthy()?
        || context.getattr("verify_flags")?.bitand(revocation)?.is_truthy()?
    {
        return Err(PyValueError::new_err(
            "the client always checks the name of a node, and no revocation lists: pass an \
             SSLContext with the default checks, or coronet.TlsFiles",
        ));
    }
    let in_binary = PyTuple::new(context.py(), [true])?;
    let certificates: Vec<Vec<u8>> = context.call_method1("get_ca_certs", in_binary)?.extract()?;
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(certificates.into_iter().map(Into::into));
    let builder = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| PyOSError::new_err(error.to_string()))?;
    Ok(Arc::new(builder.with_root_certificates(authorities).with_no_client_auth()))
}
