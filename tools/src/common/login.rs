//! How this process connects to nodes: with TLS or without, and as which user.

use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};

use clap::Args;
use coronet_net::client::tls::{
    TlsFileError, load_config, load_mutual_config, read_certificates, read_key,
};
use coronet_net::client::{Client, ClientBuilder};
use coronet_net::codec::CredentialsBuf;
use coronet_net::text_file::read_text;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};

use super::exit::{CliError, Exit};

/// The password has no flag, because other users of the machine can read a command line.
const PASSWORD_VARIABLE: &str = "CORONET_PASSWORD";

static LOGIN: OnceLock<Login> = OnceLock::new();

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "TLS and login")]
pub struct LoginArgs {
    /// Use TLS, and trust the nodes that this authority has certified.
    #[arg(long, value_name = "FILE", env = "CORONET_CA", global = true)]
    ca: Option<PathBuf>,
    /// Log in with this certificate.
    #[arg(long, value_name = "FILE", env = "CORONET_CERT", global = true)]
    cert: Option<PathBuf>,
    /// Read the key of --cert from this file, not from the one with the extension .key beside it.
    #[arg(long, value_name = "FILE", env = "CORONET_CERT_KEY", global = true)]
    cert_key: Option<PathBuf>,
    /// Log in as this user, with the password in CORONET_PASSWORD. Overrides --cert.
    #[arg(long, value_name = "NAME", env = "CORONET_USER", global = true)]
    user: Option<String>,
    /// Read the password from this file.
    #[arg(long, value_name = "FILE", env = "CORONET_PASSWORD_FILE", global = true)]
    password_file: Option<PathBuf>,
}

impl LoginArgs {
    /// Reads the certificates and the password. All later connections of the process use them, and
    /// notice renewed certificates and authorities.
    pub fn install(&self) -> Result<(), CliError> {
        let tls = self.load_tls()?;
        let credentials = self.load_credentials()?;
        LOGIN.get_or_init(|| Login { args: self.clone(), tls, credentials });
        Ok(())
    }

    /// The files of the certificate and its key, unless a user overrides them.
    fn find_certificate(&self) -> Option<(&Path, PathBuf)> {
        let cert = self.cert.as_deref().filter(|_| self.user.is_none())?;
        Some((cert, self.cert_key.clone().unwrap_or_else(|| cert.with_extension("key"))))
    }

    fn load_tls(&self) -> Result<Option<Arc<ClientConfig>>, CliError> {
        Ok(match (&self.ca, self.find_certificate()) {
            (None, None) => None,
            (None, Some(_)) => return Err(CliError::usage("--cert needs TLS: add --ca FILE")),
            (Some(ca), None) => Some(load_config(ca)?),
            (Some(ca), Some((cert, key))) => Some(load_mutual_config(ca, cert, &key)?),
        })
    }

    fn load_credentials(&self) -> Result<Option<CredentialsBuf>, CliError> {
        let Some(user) = self.user.clone() else { return Ok(None) };
        let password = match (&self.password_file, std::env::var_os(PASSWORD_VARIABLE)) {
            (Some(path), _) => {
                let text = read_text(path)
                    .map_err(|e| CliError::local(format!("cannot read {}", path.display()), &e))?;
                let password = text.lines().next().filter(|line| !line.is_empty());
                let empty =
                    || format!("line 1 of {} is empty: put the password there", path.display());
                password.ok_or_else(|| CliError::new(Exit::Denied, empty()))?.into()
            }
            (None, Some(password)) => password.into_vec(),
            (None, None) => {
                return Err(CliError::usage(format!(
                    "user {user} needs a password: set {PASSWORD_VARIABLE}, or add --password-file"
                )));
            }
        };
        Ok(Some(CredentialsBuf { user, password }))
    }
}

#[derive(Debug, Default)]
pub struct Login {
    args: LoginArgs,
    pub tls: Option<Arc<ClientConfig>>,
    pub credentials: Option<CredentialsBuf>,
}

impl Login {
    /// Has neither TLS nor a user unless [`LoginArgs::install`] ran first.
    pub fn current() -> &'static Login {
        LOGIN.get_or_init(Login::default)
    }

    pub fn client_builder(&self) -> ClientBuilder {
        let mut builder = Client::builder();
        if let Some(config) = &self.tls {
            builder = builder.tls(Arc::clone(config));
        }
        if let Some(credentials) = &self.credentials {
            builder = builder.password(&credentials.user, credentials.password.clone());
        }
        builder
    }

    /// Lets another `coronet` process connect as this one does.
    pub fn pass_to<'a>(&self, child: &'a mut Command) -> &'a mut Command {
        let variables = [
            ("CORONET_CA", self.args.ca.clone().map(PathBuf::into_os_string)),
            ("CORONET_CERT", self.args.cert.clone().map(PathBuf::into_os_string)),
            ("CORONET_CERT_KEY", self.args.cert_key.clone().map(PathBuf::into_os_string)),
            ("CORONET_USER", self.args.user.clone().map(Into::into)),
            ("CORONET_PASSWORD_FILE", self.args.password_file.clone().map(PathBuf::into_os_string)),
        ];
        for (name, value) in variables {
            match value {
                Some(value) => child.env(name, value),
                None => child.env_remove(name),
            };
        }
        child
    }

    pub(crate) fn to_portable(&self) -> Result<PortableLogin, CliError> {
        let read = |path: &Path| {
            Ok::<Vec<Der>, CliError>(
                read_certificates(path)?.iter().map(|it| it.to_vec()).collect(),
            )
        };
        let certificate = match self.args.find_certificate() {
            Some((cert, key)) => Some((read(cert)?, read_key(&key)?.secret_der().to_vec())),
            None => None,
        };
        Ok(PortableLogin {
            authorities: self.args.ca.as_deref().map(read).transpose()?,
            certificate,
            credentials: self.credentials.as_ref().map(|it| (it.user.clone(), it.password.clone())),
        })
    }
}

type Der = Vec<u8>;

/// A login with the contents of its files, for a process on another machine.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PortableLogin {
    authorities: Option<Vec<Der>>,
    /// Chain and key.
    certificate: Option<(Vec<Der>, Der)>,
    credentials: Option<(String, Vec<u8>)>,
}

impl PortableLogin {
    /// Takes the place of [`LoginArgs::install`], and writes no file.
    pub fn install(self) -> Result<(), rustls::Error> {
        let tls = self.authorities.map(|it| build_tls(it, self.certificate)).transpose()?;
        let credentials =
            self.credentials.map(|(user, password)| CredentialsBuf { user, password });
        LOGIN.get_or_init(|| Login { args: LoginArgs::default(), tls, credentials });
        Ok(())
    }
}

fn build_tls(
    authorities: Vec<Der>,
    certificate: Option<(Vec<Der>, Der)>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    authorities.into_iter().try_for_each(|authority| roots.add(authority.into()))?;
    let config = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let Some((chain, key)) = certificate else { return Ok(Arc::new(config.with_no_client_auth())) };
    let key = PrivateKeyDer::try_from(key).map_err(|why| rustls::Error::General(why.to_owned()))?;
    config.with_client_auth_cert(chain.into_iter().map(Into::into).collect(), key).map(Arc::new)
}

impl From<TlsFileError> for CliError {
    fn from(error: TlsFileError) -> CliError {
        CliError::new(Exit::Data, error.to_string())
    }
}
