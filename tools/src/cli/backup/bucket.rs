//! Opens a bucket of S3 with the AWS_* variables of the environment.

use std::sync::Arc;
use std::time::Duration;

use coronet_backup::{ObjectLock, StoreFailure};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};

use crate::common::exit::{CliError, Exit};

const KEYS_ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
const ENDPOINT_VARIABLES: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const HEADER_VARIABLES: [&str; 4] =
    ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"];
const PROVIDER_VARIABLES: [&str; 3] =
    ["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_ENDPOINT_URL_STS", "AWS_METADATA_ENDPOINT"];
/// The client uses the first complete set, and without one the role of the machine.
const CREDENTIAL_SOURCES: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(30);

/// `path` is `BUCKET/PREFIX`. Only signed requests reach Object Lock.
pub async fn open_bucket(
    path: &str,
) -> Result<(Arc<dyn ObjectStore>, Option<ObjectLock>), CliError> {
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    check_characters("the bucket name", bucket)?;
    check_variables()?;
    let is_signed = !is_switched_on("AWS_SKIP_SIGNATURE");
    let source = if is_signed { find_credential_source()? } else { None };
    // The repository has its own retries and timeouts. These few spare a long listing a new start.
    let retry_timeout = Duration::from_secs(5);
    let retry = RetryConfig { max_retries: 3, retry_timeout, ..RetryConfig::default() };
    let timeout = read_variable("AWS_TIMEOUT").unwrap_or("15m".into());
    let (builder, client_options) = read_settings();
    let builder = builder
        .with_bucket_name(bucket)
        .with_retry(retry)
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), timeout);
    let store = builder.build();
    let store =
        store.map_err(|error| CliError::usage(format!("{error}; check AWS_* variables")))?;
    let mut object_lock = None;
    if is_signed {
        check_credentials(&store, source).await?;
        object_lock = Some(ObjectLock::new(store.clone(), prefix.into(), &client_options)?);
    }
    Ok((Arc::new(PrefixStore::new(store, prefix)), object_lock))
}

/// Like `AmazonS3Builder::from_env`, but an empty variable counts as unset, and uploads have the
/// checksum that Object Lock requires. Also returns the settings of HTTP on their own.
fn read_settings() -> (AmazonS3Builder, ClientOptions) {
    let mut client_options = ClientOptions::new();
    let mut builder = AmazonS3Builder::new();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| name.starts_with("AWS_")) {
        match (name.to_ascii_lowercase().parse(), read_variable(&name)) {
            (Ok(AmazonS3ConfigKey::Checksum), Some(value))
                if value.eq_ignore_ascii_case("none") => {}
            (Ok(key), Some(value)) => {
                if let AmazonS3ConfigKey::Client(key) = key {
                    client_options = client_options.with_config(key, &value);
                }
                builder = builder.with_config(key, value);
            }
            _ => {}
        }
    }
    if read_variable("AWS_CHECKSUM_ALGORITHM").is_none() {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    (builder, client_options)
}

/// `None` for the role of the machine, which must not silently stand in for half of a set.
fn find_credential_source() -> Result<Option<&'static [&'static str]>, CliError> {
    let mut mistake = None;
    for names in CREDENTIAL_SOURCES {
        let Some(missing) = names.iter().find(|name| read_variable(name).is_none()) else {
            return Ok(Some(names));
        };
        if let Some(set) = names.iter().find(|name| read_variable(name).is_some()) {
            mistake
                .get_or_insert(format!("{set} is set, but {missing} is not: set both or neither"));
        }
    }
    mistake.map_or(Ok(None), |text| Err(CliError::usage(text)))
}

/// Later these failures would look like those of the store.
async fn check_credentials(store: &AmazonS3, source: Option<&[&str]>) -> Result<(), CliError> {
    if source != Some(CREDENTIAL_SOURCES[0]) {
        check_providers()?;
    }
    let fetching = tokio::time::timeout(CREDENTIALS_TIMEOUT, store.credentials().get_credential());
    let text = match (fetching.await, source) {
        (Ok(Ok(_)), _) => return Ok(()),
        (_, None) => format!("there are no keys for S3 and no instance role: {KEYS_ADVICE}"),
        (Ok(Err(error)), Some(names)) if StoreFailure::of(&error) != StoreFailure::Temporary => {
            format!("cannot get credentials for S3: {error}; check {}", names.join(" and "))
        }
        // The repository waits for the end of an outage.
        (_, Some(_)) => return Ok(()),
    };
    Err(CliError::new(Exit::Denied, text))
}

/// The client panics on a URL without a scheme, and on a line end in the token of a container.
fn check_providers() -> Result<(), CliError> {
    for name in PROVIDER_VARIABLES {
        let Some(url) = read_variable(name) else { continue };
        check_characters(name, &url)?;
        if !matches!(url.split_once("://"), Some(("http" | "https", host)) if !host.is_empty()) {
            return Err(CliError::usage(format!("{name} is \"{url}\": use a URL with http(s)://")));
        }
    }
    if let Some(path) = read_variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
        && std::fs::read(&path).is_ok_and(|token| token.iter().any(u8::is_ascii_control))
    {
        let text = format!("the token in {path} has a line end or control character: remove it");
        return Err(CliError::usage(text));
    }
    let name = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
    check_characters(name, &read_variable(name).unwrap_or_default())
}

fn is_switched_on(name: &str) -> bool {
    let value = read_variable(name).unwrap_or_default().to_ascii_lowercase();
    ["1", "true", "on", "yes", "y"].contains(&value.as_str())
}

fn read_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn check_variables() -> Result<(), CliError> {
    for name in ENDPOINT_VARIABLES.into_iter().chain(HEADER_VARIABLES) {
        check_characters(name, &read_variable(name).unwrap_or_default())?;
    }
    if let Some(profile) = read_variable("AWS_PROFILE")
        && read_variable("AWS_ACCESS_KEY_ID").is_none()
    {
        return Err(CliError::usage(format!(
            "AWS_PROFILE is {profile}, but coronet reads no profiles: {KEYS_ADVICE}, as `aws \
             configure export-credentials --format env` prints them, and the profile's AWS_REGION \
             and AWS_ENDPOINT_URL; or unset AWS_PROFILE to use the role of this machine"
        )));
    }
    let endpoint = ENDPOINT_VARIABLES.iter().find_map(|it| Some((it, std::env::var(it).ok()?)));
    endpoint.map_or(Ok(()), |(name, url)| check_endpoint(name, &url))
}

/// The client panics on text that fits no URL or header.
fn check_characters(what: &str, text: &str) -> Result<(), CliError> {
    match text.chars().find(|letter| !letter.is_ascii_graphic() || "\"<>`".contains(*letter)) {
        Some(letter) => Err(CliError::usage(format!("{what} contains {letter:?}: remove it"))),
        None => Ok(()),
    }
}

fn check_endpoint(name: &str, url: &str) -> Result<(), CliError> {
    let advice = match url.to_ascii_lowercase().split_once("://") {
        Some(("http", _)) if !is_switched_on("AWS_ALLOW_HTTP") => {
            "use https://, or set AWS_ALLOW_HTTP=true to do without TLS"
        }
        Some(("http" | "https", host)) if !host.is_empty() => return Ok(()),
        _ => "use a URL such as https://s3.example.com",
    };
    Err(CliError::usage(format!("{name} is \"{url}\": {advice}")))
}
