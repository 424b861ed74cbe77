//! The TLS settings of a node, from its certificate, key and authorities.

use std::path::PathBuf;
use std::sync::Arc;

use coronet_net::client::tls::{
    TlsFileError, load_fixed_mutual_config, read_authorities, read_certificates, read_key,
};
use coronet_ring::NodeId;
use rustls::client::verify_server_name;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{
    ClientCertVerifierBuilder, NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
};
use rustls::{ClientConfig, ServerConfig};

use super::certificate::{CertificateInfo, NODE_UNIT, find_authority_expiry};
use crate::config::PeerAddress;
use crate::node::access::{NodeName, Principal};

#[derive(Debug, Clone)]
pub struct TlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

#[derive(Debug)]
pub struct NodeTls {
    /// `cluster.name`, which the certificates of nodes and users must have.
    pub cluster: String,
    pub name: NodeName,
    /// Verifies a certificate if the client has one.
    pub for_clients: Arc<ServerConfig>,
    /// Requires a certificate.
    pub for_peers: Arc<ServerConfig>,
    pub for_dialing: Arc<ClientConfig>,
    /// Unix time at which the first certificate of the node's chain expires, or its authority.
    pub expires_at: u64,
    /// A new certificate of the same authority would last no longer.
    pub(crate) ends_with_authority: bool,
    certificate: CertificateDer<'static>,
    certificate_path: PathBuf,
}

impl NodeTls {
    /// Refuses a certificate that other nodes with the same authorities would refuse.
    pub fn load(files: &TlsFiles, cluster: &str) -> Result<Self, TlsFileError> {
        let chain = CertificateInfo::read_all(&files.cert)?;
        let own = &chain[0];
        if !matches!(own.find_principal(cluster), Some(Principal::Node(_))) {
            let cause = format!(
                "its subject has O={}, OU={}, but this node needs O={cluster} (cluster.name), \
                 OU={NODE_UNIT}",
                own.cluster, own.unit
            );
            return Err(TlsFileError::new(&files.cert, cause));
        }
        let authorities = Arc::new(read_authorities(&files.ca)?);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(authorities, default_provider().into());
        let mut certificates = read_certificates(&files.cert)?;
        let authority_expiry = find_authority_expiry(&certificates, &read_certificates(&files.ca)?);
        let chain_expiry = chain.iter().map(|info| info.expires_at).min().unwrap_or(0);
        Ok(NodeTls {
            cluster: cluster.to_owned(),
            name: NodeName(own.name.clone()),
            for_clients: build_server_config(files, verifier.clone().allow_unauthenticated())?,
            for_peers: build_server_config(files, verifier)?,
            for_dialing: load_fixed_mutual_config(&files.ca, &files.cert, &files.key)?,
            expires_at: chain_expiry.min(authority_expiry),
            ends_with_authority: authority_expiry <= chain_expiry,
            certificate: certificates.swap_remove(0),
            certificate_path: files.cert.clone(),
        })
    }

    /// Fails if other nodes would refuse this certificate from `node`.
    pub(crate) fn check_node_id(&self, node: NodeId) -> Result<(), TlsFileError> {
        if self.name.can_act_as(node) {
            return Ok(());
        }
        let cause = format!(
            "it has CN={}, but this node got its id under another name or without TLS: certify it \
             with --node-id {node}",
            self.name.0
        );
        Err(TlsFileError::new(&self.certificate_path, cause))
    }

    /// Fails if a client or node that dials `address` would refuse this certificate.
    pub(crate) fn check_address(
        &self,
        address: &PeerAddress,
        setting: &str,
    ) -> Result<(), TlsFileError> {
        if let Ok(certificate) = ParsedCertificate::try_from(&self.certificate)
            && let Ok(host) = ServerName::try_from(address.host())
            && verify_server_name(&certificate, &host).is_ok()
        {
            return Ok(());
        }
        let cause = format!(
            "it does not name the host of {address}, which this node advertises: certify that \
             host too, or set {setting}"
        );
        Err(TlsFileError::new(&self.certificate_path, cause))
    }
}

fn build_server_config(
    files: &TlsFiles,
    verifier: ClientCertVerifierBuilder,
) -> Result<Arc<ServerConfig>, TlsFileError> {
    let verifier = verifier.build().map_err(|error| TlsFileError::new(&files.ca, error))?;
    let chain = read_certificates(&files.cert)?;
    verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map_err(|error| {
        TlsFileError::new(&files.cert, format!("nodes that trust tls.ca would report: {error}"))
    })?;
    let mut config = ServerConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsFileError::new(&files.cert, error))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, read_key(&files.key)?)
        .map_err(|error| TlsFileError::for_key(&files.key, &error))?;
    // A resumed session would skip the check of the client's certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}
