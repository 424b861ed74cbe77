//! Opens a bucket of S3 with the AWS_* variables of the environment.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};

use crate::common::exit::{CliError, Exit};

const KEYS_ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
const ENDPOINT_VARIABLES: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const HEADER_VARIABLES: [&str; 4] =
    ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"];
/// Without any of these, the client uses the role of the machine.
const CREDENTIAL_VARIABLES: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_SKIP_SIGNATURE",
];

/// `path` is `BUCKET/PREFIX`.
pub async fn open_bucket(path: &str) -> Result<Arc<dyn ObjectStore>, CliError> {
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    check_characters("the bucket name", bucket)?;
    check_variables()?;
    // The repository has its own retries and timeouts. These few spare a long listing a new start.
    let retry_timeout = Duration::from_secs(5);
    let retry = RetryConfig { max_retries: 3, retry_timeout, ..RetryConfig::default() };
    let timeout = read_variable("AWS_TIMEOUT").unwrap_or("15m".into());
    let builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(retry)
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), timeout);
    let store = builder.build();
    let store =
        store.map_err(|error| CliError::usage(format!("{error}; check AWS_* variables")))?;
    if CREDENTIAL_VARIABLES.iter().all(|name| read_variable(name).is_none()) {
        // Later this failure would look like an outage.
        let role = tokio::time::timeout(retry_timeout * 6, store.credentials().get_credential());
        if !matches!(role.await, Ok(Ok(_))) {
            let text = format!("there are no keys for S3 and no instance role: {KEYS_ADVICE}");
            return Err(CliError::new(Exit::Denied, text));
        }
    }
    Ok(Arc::new(PrefixStore::new(store, prefix)))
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
    let consent = read_variable("AWS_ALLOW_HTTP").unwrap_or_default().to_ascii_lowercase();
    let advice = match url.to_ascii_lowercase().split_once("://") {
        Some(("http", _)) if !["1", "true", "on", "yes", "y"].contains(&consent.as_str()) => {
            "use https://, or set AWS_ALLOW_HTTP=true to do without TLS"
        }
        Some(("http" | "https", host)) if !host.is_empty() => return Ok(()),
        _ => "use a URL such as https://s3.example.com",
    };
    Err(CliError::usage(format!("{name} is \"{url}\": {advice}")))
}
