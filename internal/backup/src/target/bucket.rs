//! A backup target in an object store: a bucket, or a folder within one.
//!
//! | URL | store | environment variables |
//! |---|---|---|
//! | `s3://BUCKET/PATH` | Amazon S3 and compatible stores | `AWS_*` |
//! | `gs://BUCKET/PATH` | Google Cloud Storage | `GOOGLE_*` |
//! | `az://CONTAINER/PATH` | Azure Blob Storage | `AZURE_*` |
//!
//! Credentials must come from these variables. Without them, `object_store` would query the cloud's
//! instance metadata service, which outside a cloud means a long wait and an unhelpful error.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::path::Path as File;
use std::sync::Arc;
use std::time::Duration;

use encryption::FileCursor;
use futures::StreamExt as _;
use futures::stream::{self, TryStreamExt as _};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientOptions, ObjectMeta, ObjectStore, ObjectStoreExt as _, RetryConfig,
    WriteMultipart,
};

use super::watchdog::WatchdogConnector;
use super::{Depth, LIST_BYTES_MAX, StoredFile, create_scratch, read_scratch};
use crate::error::{Error, Reason, Result};
use crate::raft::blocking::blocking;

/// Maximum retries of a failed request. `watchdog` retries stalled requests.
const RETRIES_MAX: usize = 5;

/// The age of a request after which a failure is final. It is long so that a download over a narrow
/// link can still be resumed.
const RETRY_TIMEOUT: Duration = Duration::from_hours(1);

/// Connect timeout.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// Part size of a multipart upload.
const PIECE_BYTES: usize = 8 << 20;

/// Maximum in-flight parts per upload.
const PIECES_MAX: usize = 2;

/// A kind of object store.
struct Kind {
    scheme: &'static str,
    /// The prefix of the environment variables that configure this kind of store.
    variables: &'static str,
    /// Alternative sets of credential variables. Any one complete set is enough.
    credentials: &'static [&'static [&'static str]],
    /// Further variables that are always required.
    needs: &'static [&'static str],
}

const KINDS: [Kind; 3] = [
    Kind {
        scheme: "s3",
        variables: "AWS_",
        credentials: &[
            &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
            &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
            &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
            &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
        ],
        needs: &[],
    },
    Kind {
        scheme: "gs",
        variables: "GOOGLE_",
        credentials: &[
            &["GOOGLE_APPLICATION_CREDENTIALS"],
            &["GOOGLE_SERVICE_ACCOUNT"],
            &["GOOGLE_SERVICE_ACCOUNT_KEY"],
        ],
        needs: &[],
    },
    Kind {
        scheme: "az",
        variables: "AZURE_",
        credentials: &[
            &["AZURE_STORAGE_ACCOUNT_KEY"],
            &["AZURE_STORAGE_SAS_TOKEN"],
            &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
            &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
        ],
        needs: &["AZURE_STORAGE_ACCOUNT_NAME"],
    },
];

/// A client for one folder of an object store.
#[derive(Debug, Clone)]
pub(super) struct Bucket {
    /// The URL that the user gave, ending in `/`.
    shown: String,
    /// The URL's path within the bucket: empty, or ending in `/`.
    folder: String,
    store: Arc<dyn ObjectStore>,
}

impl Bucket {
    /// Opens `scheme://rest`, configured from environment variables. Sends no request.
    pub(super) fn open(
        scheme: &str,
        rest: &str,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Self> {
        let refused = |message: String| Error::new(Reason::InvalidRequest, message);
        let Some(kind) = KINDS.iter().find(|kind| kind.scheme == scheme) else {
            return Err(refused(format!(
                "backups go into a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH; {scheme}:// is not supported"
            )));
        };

        let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
        let folder = folder.trim_matches('/');
        let is_part = |part: &str| !part.is_empty() && part != "." && part != "..";
        if bucket.is_empty() || !(folder.is_empty() || folder.split('/').all(is_part)) {
            let message =
                format!("{scheme}://{rest} is not a valid bucket URL; use {scheme}://BUCKET/PATH");
            return Err(refused(message));
        }

        let variables: BTreeMap<_, _> = variables
            .filter(|(name, value)| name.starts_with(kind.variables) && !value.is_empty())
            .collect();
        let shown = format!("{scheme}://{}/", rest.trim_end_matches('/'));
        kind.check(&shown, &variables)?;

        let store = kind.build(bucket, &variables).map_err(|error| {
            let why = describe(&error);
            refused(format!("cannot open {shown} with the {}* variables: {why}", kind.variables))
        })?;
        Ok(Self::new(shown, folder, store))
    }

    pub(super) fn new(shown: String, folder: &str, store: Arc<dyn ObjectStore>) -> Self {
        let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        Self { shown, folder, store }
    }

    pub(super) fn show(&self, path: &str) -> String {
        format!("{}{path}", self.shown)
    }

    fn path(&self, path: &str) -> Path {
        Path::from(format!("{}{path}", self.folder))
    }

    /// Returns the names of the target's top-level folders.
    pub(super) async fn top(&self) -> Result<Vec<String>> {
        let folder = self.path("");
        let listed = match self.store.list_with_delimiter(Some(&folder)).await {
            Ok(listed) => listed,
            Err(error) => {
                // Read a single object to get a more precise error, because `object_store` does not
                // classify the errors of list requests.
                let read = self.store.get(&self.path("backups")).await;
                return Err(self.failed("list", "", &read.err().unwrap_or(error)));
            }
        };
        let name = |path: &Path| path.filename().map(str::to_owned);
        Ok(listed.common_prefixes.iter().filter_map(name).collect())
    }

    pub(super) async fn list(
        &self,
        under: &str,
        depth: Depth,
    ) -> Result<BTreeMap<String, StoredFile>> {
        let place = self.path("").as_ref().len();
        let stored = |found: ObjectMeta| {
            let path = found.location.as_ref().get(place..).unwrap_or_default();
            let stored = StoredFile { bytes: found.size, changed: found.last_modified.into() };
            (path.trim_start_matches('/').to_owned(), stored)
        };
        let folder = self.path(under);
        let found = match depth {
            Depth::Recursive => self.store.list(Some(&folder)).map_ok(stored).try_collect().await,
            Depth::Shallow => {
                let listed = self.store.list_with_delimiter(Some(&folder)).await;
                listed.map(|listed| listed.objects.into_iter().map(stored).collect())
            }
        };
        found.map_err(|error| self.failed("list", under, &error))
    }

    pub(super) async fn read(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let found = match self.store.get(&self.path(path)).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(|error| self.failed("read", path, &error))?,
        };
        if found.meta.size > LIST_BYTES_MAX {
            let message = format!(
                "{} has {} bytes, which is too large for a manifest",
                self.show(path),
                found.meta.size
            );
            return Err(Error::new(Reason::Corruption, message));
        }
        let content = found.bytes().await.map_err(|error| self.failed("read", path, &error))?;
        Ok(Some(content.into()))
    }

    /// Reads at most the first `bytes` of a file. Returns nothing if the file is missing.
    pub(super) async fn read_head(&self, path: &str, bytes: u64) -> Result<Vec<u8>> {
        let location = self.path(path);
        let read = async {
            // Object stores reject a range request for an empty object.
            match self.store.head(&location).await?.size.min(bytes) {
                0 => Ok(Vec::new()),
                end => self.store.get_range(&location, 0..end).await.map(Vec::from),
            }
        };
        match read.await {
            Err(object_store::Error::NotFound { .. }) => Ok(Vec::new()),
            head => head.map_err(|error| self.failed("read", path, &error)),
        }
    }

    pub(super) async fn write(&self, path: &str, content: Vec<u8>) -> Result<()> {
        let written = self.store.put(&self.path(path), content.into()).await;
        written.map(drop).map_err(|error| self.failed("write", path, &error))
    }

    /// Uploads a file. It becomes visible only when complete.
    pub(super) async fn store(&self, path: &str, file: &File) -> Result<()> {
        let refused = |error: object_store::Error| self.failed("write", path, &error);
        let unread = |error: io::Error| {
            let message = format!("cannot read {}: {error}", file.display());
            Error::new(Reason::FailedPrecondition, message)
        };

        let mut opened = blocking(|| read_scratch(file)).map_err(unread)?;
        let mut piece = read_piece(&mut opened).map_err(unread)?;
        if piece.len() < PIECE_BYTES {
            let sent = self.store.put(&self.path(path), piece.into()).await;
            return sent.map(drop).map_err(refused);
        }

        let upload = self.store.put_multipart(&self.path(path)).await.map_err(refused)?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PIECE_BYTES);
        let sent = async {
            while !piece.is_empty() {
                upload.wait_for_capacity(PIECES_MAX).await.map_err(refused)?;
                upload.put(std::mem::take(&mut piece).into());
                piece = read_piece(&mut opened).map_err(unread)?;
            }
            Ok(())
        };

        if let Err(error) = sent.await {
            // Abort the multipart upload, because the provider would bill for its parts although
            // they appear in no listing.
            let _ = upload.abort().await;
            return Err(error);
        }
        upload.finish().await.map(drop).map_err(refused)
    }

    /// Downloads the file at `path` to `to`.
    pub(super) async fn fetch(&self, path: &str, to: &File) -> Result<()> {
        let found = match self.store.get(&self.path(path)).await {
            Err(object_store::Error::NotFound { .. }) => {
                return Err(super::is_missing(&self.show(path)));
            }
            found => found.map_err(|error| self.failed("read", path, &error))?,
        };
        let broken = |error: io::Error| {
            let message = format!("cannot write {}: {error}", to.display());
            Error::new(Reason::FailedPrecondition, message)
        };
        let mut file = FileCursor::new(blocking(|| create_scratch(to)).map_err(broken)?);
        let mut parts = found.into_stream();
        while let Some(part) = parts.next().await {
            let part = part.map_err(|error| self.failed("read", path, &error))?;
            blocking(|| file.write_all(&part)).map_err(broken)?;
        }
        Ok(())
    }

    /// Removes files, ignoring those that do not exist.
    pub(super) async fn remove(&self, paths: &[String]) -> Result<()> {
        let paths: Vec<_> = paths.iter().map(|path| Ok(self.path(path))).collect();
        let mut removed = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(removed) = removed.next().await {
            match removed {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed("remove a file in", "", &error)),
            }
        }
        Ok(())
    }

    /// Converts an object store error into a message with the likely cause and remedy.
    fn failed(&self, operation: &str, path: &str, error: &object_store::Error) -> Error {
        use object_store::Error as Failure;
        let shown = self.show(path);
        let message = match error {
            Failure::NotFound { .. } => {
                format!("cannot {operation} {shown}: there is no such bucket")
            }
            Failure::PermissionDenied { .. } => format!(
                "cannot {operation} {shown}: the credentials are wrong or do not allow it; backups need permission to list, read, write and delete objects there"
            ),
            Failure::Unauthenticated { .. } => {
                format!("cannot {operation} {shown}: the credentials are wrong or have expired")
            }
            other => format!("cannot {operation} {shown}: {}", describe(other)),
        };
        Error::new(Reason::FailedPrecondition, message)
    }
}

/// Describes `error` with its root cause, which the HTTP client omits from its own messages.
fn describe(error: &object_store::Error) -> String {
    let summary = error.to_string();
    let cause = crate::net::root(error);
    let message = if summary.contains(&cause) { summary } else { format!("{summary}: {cause}") };

    if cause.contains("UnknownIssuer") || cause.contains("No CA certificates") {
        return format!(
            "{message}; install the system's CA certificates, or set SSL_CERT_FILE to a file with the object store's CA (in the Helm chart, set extraCaSecret)"
        );
    }
    message
}

/// Reads the next chunk of a file to upload. Only the last chunk may be short or empty.
fn read_piece(file: &mut FileCursor) -> io::Result<Vec<u8>> {
    let mut piece = Vec::new();
    blocking(|| file.take(PIECE_BYTES as u64).read_to_end(&mut piece))?;
    Ok(piece)
}

impl Kind {
    /// Checks that `variables` contain the credentials that `object_store` needs.
    fn check(&self, shown: &str, variables: &BTreeMap<String, String>) -> Result<()> {
        let are_there = |names: &[&str]| names.iter().all(|name| variables.contains_key(*name));
        if are_there(self.needs) && self.credentials.iter().any(|names| are_there(names)) {
            return Ok(());
        }
        let set = |names: &&[&str]| [self.needs, *names].concat().join(" and ");
        let sets: Vec<_> = self.credentials.iter().map(set).collect();
        let message = format!("{shown} needs credentials; set {}", sets.join(", or "));
        Err(Error::new(Reason::FailedPrecondition, message))
    }

    fn build(
        &self,
        bucket: &str,
        variables: &BTreeMap<String, String>,
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        // Allow plain HTTP only if the user configured an `http://` endpoint.
        let plain = variables.values().any(|value| value.starts_with("http://"));
        let options = ClientOptions::new()
            .with_allow_http(plain)
            .with_connect_timeout(CONNECT_MAX)
            .with_timeout_disabled();
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
            backoff: BackoffConfig::default(),
        };

        // Ignore variables that `object_store` does not know, because they are meant for other
        // programs.
        macro_rules! store {
            ($builder:ty, $named:ident) => {{
                let builder = <$builder>::new().with_client_options(options).with_retry(retry);
                let builder = builder.with_http_connector(WatchdogConnector);
                let builder = variables.iter().fold(builder, |builder, (name, value)| {
                    match name.to_ascii_lowercase().parse() {
                        Ok(key) => builder.with_config(key, value),
                        Err(_) => builder,
                    }
                });
                Ok(Arc::new(builder.$named(bucket).build()?))
            }};
        }
        match self.scheme {
            "s3" => store!(AmazonS3Builder, with_bucket_name),
            "gs" => store!(GoogleCloudStorageBuilder, with_bucket_name),
            _ => store!(MicrosoftAzureBuilder, with_container_name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a bucket URL. Opening sends no request to the object store.
    fn open(address: &str, variables: &[(&str, &str)]) -> Result<Bucket> {
        let (scheme, rest) = address.split_once("://").expect("an address");
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Bucket::open(scheme, rest, variables.iter().map(own))
    }

    const AWS: [(&str, &str); 3] = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
    ];

    #[test]
    fn address_is_split_into_bucket_and_folder() {
        for (address, folder) in [("s3://b", ""), ("s3://b/", ""), ("s3://b/x/y/", "x/y/")] {
            let bucket = open(address, &AWS).expect("a valid URL");
            assert_eq!(bucket.folder, folder);
            assert_eq!(bucket.show("t"), format!("s3://b/{folder}t"));
        }
        for address in ["s3://", "s3:///x", "s3://b/../x", "s3://b/x//y", "ftp://b/x"] {
            let error = open(address, &AWS).expect_err(address);
            assert!(error.message().contains("s3://BUCKET/PATH"), "{error}");
        }
    }

    #[test]
    fn missing_credentials_are_named() {
        for (address, variables, name) in [
            ("s3://b", vec![], "AWS_SECRET_ACCESS_KEY"),
            ("s3://b", vec![AWS[0], ("AWS_SECRET_ACCESS_KEY", "")], "AWS_SECRET_ACCESS_KEY"),
            ("gs://b", AWS.to_vec(), "GOOGLE_APPLICATION_CREDENTIALS"),
            ("az://b", vec![("AZURE_STORAGE_ACCOUNT_KEY", "a2V5")], "AZURE_STORAGE_ACCOUNT_NAME"),
        ] {
            let error = open(address, &variables).expect_err(address);
            let said = error.message();
            assert!(said.starts_with(address) && said.contains(name), "{said}");
        }
    }
}
