//! S3 Object Lock: retains the files that a new backup shares for as long as those that it adds.
//!
//! A bucket counts its default retention from the upload. `object_store` has no requests for
//! retention, so these go to URLs that it has signed.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::{TryStreamExt, stream};
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpConnector, HttpRequest, ReqwestConnector};
use object_store::path::Path;
use object_store::signer::{HeaderName, HeaderValue, Method, SignedUrlOptions, Signer};
use object_store::{ClientOptions, ObjectStoreExt};

use super::store::Store;
use super::store_failure::{StoreFailure, wrap_error};
use super::{BackupError, Result};

const MAX_CONCURRENT_REQUESTS: usize = 16;
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);

/// Has the form from which [`StoreFailure::of`] reads status and code.
#[derive(Debug, thiserror::Error)]
#[error("a request for the retention has failed with status code: {status} {body}")]
struct Refusal {
    status: u16,
    body: String,
}

/// What the bucket applies to a new file.
enum Retention {
    Off,
    /// The XML of S3, with mode and date.
    Until(String),
    /// The bucket has versions, and the credentials may not read a retention.
    Unknown,
}

pub struct ObjectLock {
    bucket: AmazonS3,
    prefix: Path,
    http: HttpClient,
}

impl ObjectLock {
    pub fn new(bucket: AmazonS3, prefix: Path, options: &ClientOptions) -> Result<Self> {
        Ok(ObjectLock { bucket, prefix, http: ReqwestConnector::default().connect(options)? })
    }

    /// Gives the files `shared` the retention of the file `new`. Where the bucket refuses that, a
    /// new upload gets them its default retention.
    pub(super) async fn extend_retention(
        &self,
        store: &Store,
        new: &str,
        shared: impl Iterator<Item = String>,
    ) -> Result<()> {
        let xml = match store.send(|| self.read_retention(new)).await? {
            Retention::Off => return Ok(()),
            Retention::Until(xml) => Some(xml),
            Retention::Unknown => None,
        };
        let (xml, notice) = (&xml, &std::sync::Once::new());
        let extend = |path: String| async move {
            if let Some(xml) = xml {
                match store.send(|| self.send_request(Method::PUT, &path, xml)).await {
                    Err(error) if StoreFailure::of(&error) != StoreFailure::Temporary => {}
                    result => return result.map(drop).map_err(BackupError::from),
                }
            }
            notice.call_once(|| {
                store.notify(
                    "uploading shared chunks again, so that Object Lock protects them; to avoid \
                     that, allow s3:GetObjectRetention and s3:PutObjectRetention",
                );
            });
            let sealed = store.read_file(&path).await?;
            let sealed = sealed.ok_or_else(|| BackupError::Missing(path.clone()))?;
            Ok(store.renew_file(&path, sealed).await?)
        };
        stream::iter(shared.map(Ok)).try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, extend).await
    }

    async fn read_retention(&self, path: &str) -> object_store::Result<Retention> {
        // Object Lock needs versions.
        if self.bucket.head(&self.locate(path)).await?.version.is_none_or(|id| id == "null") {
            return Ok(Retention::Off);
        }
        match self.send_request(Method::GET, path, "").await {
            Ok(xml) if xml.contains("<RetainUntilDate>") => Ok(Retention::Until(xml)),
            Ok(_) => Ok(Retention::Off),
            Err(error) if StoreFailure::of(&error) == StoreFailure::Denied => {
                Ok(Retention::Unknown)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the body of the reply; an empty one to a GET if there is no such thing as a retention.
    async fn send_request(
        &self,
        method: Method,
        path: &str,
        xml: &str,
    ) -> object_store::Result<String> {
        let mut options = SignedUrlOptions::new().with_query([("retention", "")]);
        let is_read = method == Method::GET;
        if !is_read {
            let checksum = BASE64_STANDARD.encode(digest(&SHA256, xml.as_bytes()));
            options = options.with_signed_header(
                HeaderName::from_static("x-amz-checksum-sha256"),
                HeaderValue::from_str(&checksum).map_err(wrap_error)?,
            );
        }
        let path = self.locate(path);
        let url = self.bucket.signed_url_opts(method.clone(), &path, SIGNATURE_LIFETIME, &options);
        let mut request = HttpRequest::new(xml.to_owned().into());
        *request.uri_mut() = url.await?.as_str().parse().map_err(wrap_error)?;
        *request.method_mut() = method;
        *request.headers_mut() = options.signed_headers;
        let reply = self.http.execute(request).await.map_err(wrap_error)?;
        let status = reply.status().as_u16();
        let body = reply.into_body().bytes().await.map_err(wrap_error)?;
        let body = String::from_utf8_lossy(&body).into_owned();
        match status {
            200..300 => Ok(body),
            400 | 404 | 405 | 501 if is_read => Ok(String::new()),
            _ => Err(wrap_error(Refusal { status, body })),
        }
    }

    fn locate(&self, path: &str) -> Path {
        self.prefix.parts().chain(Path::from(path).parts()).collect()
    }
}
