//! S3 Object Lock: retains the files that a new backup shares for as long as those that it adds.
//!
//! A bucket counts its default retention from the upload. `object_store` has no requests for
//! retention, so these go to URLs that it has signed.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use coronet_text::parse_time;
use futures_util::{TryStreamExt, stream};
use md5::{Digest, Md5};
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
const END_TAG: &str = "<RetainUntilDate>";

/// Has the form from which [`StoreFailure::of`] reads status and code.
#[derive(Debug, thiserror::Error)]
#[error("a request for the retention has failed with status code: {status} {body}")]
struct Refusal {
    status: u16,
    body: String,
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

    /// Gives the files `shared` at least the retention of the file `new`.
    pub(super) async fn extend_retention(
        &self,
        store: &Store,
        new: &str,
        shared: impl Iterator<Item = String>,
    ) -> Result<()> {
        let extend_all = async {
            let Some(xml) = &store.send(|| self.read_retention(new)).await? else { return Ok(()) };
            let extend = |path: String| async move { self.extend_file(store, &path, xml).await };
            stream::iter(shared.map(Ok))
                .try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, extend)
                .await
        };
        extend_all.await.map_err(|error| match StoreFailure::of(&error) {
            StoreFailure::Temporary => BackupError::Store(error),
            _ => BackupError::NotRetained(error),
        })
    }

    async fn extend_file(&self, store: &Store, path: &str, xml: &str) -> object_store::Result<()> {
        let refusal = match store.send(|| self.send_request(Method::PUT, path, xml)).await {
            Err(error) if StoreFailure::of(&error) != StoreFailure::Temporary => error,
            result => return result.map(drop),
        };
        // A bucket refuses to shorten a retention, as after its default was lowered.
        let present = store.send(|| self.send_request(Method::GET, path, "")).await?;
        match (find_end(&present), find_end(xml)) {
            (Some(present), Some(wanted)) if present >= wanted => Ok(()),
            _ => Err(refusal),
        }
    }

    /// The XML of S3, with mode and date; `None` if the file is not retained.
    async fn read_retention(&self, path: &str) -> object_store::Result<Option<String>> {
        // Object Lock needs versions.
        if self.bucket.head(&self.locate(path)).await?.version.is_none_or(|id| id == "null") {
            return Ok(None);
        }
        let xml = self.send_request(Method::GET, path, "").await?;
        Ok(xml.contains(END_TAG).then_some(xml))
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
            // The one checksum that all services accept here.
            let checksum = BASE64_STANDARD.encode(Md5::digest(xml));
            options = options.with_signed_header(
                HeaderName::from_static("content-md5"),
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
        if (200..300).contains(&status) {
            return Ok(body);
        }
        let error = wrap_error(Refusal { status, body });
        match (status, StoreFailure::of(&error)) {
            (400 | 404 | 405 | 501, StoreFailure::Other) if is_read => Ok(String::new()),
            _ => Err(error),
        }
    }

    fn locate(&self, path: &str) -> Path {
        self.prefix.parts().chain(Path::from(path).parts()).collect()
    }
}

/// When a retention ends, since the Unix epoch.
fn find_end(xml: &str) -> Option<Duration> {
    parse_time(xml.split_once(END_TAG)?.1.split_once('<')?.0)
}
