//! A backup target in an object store: a bucket, or a folder within one.
//!
//! `provider` configures the client, and `fault` classifies its errors.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write as _};
use std::path::Path as File;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, TryStreamExt as _};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::blocking::blocking;
use kvstore_encryption::FileCursor;
use object_store::aws::Checksum;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _, WriteMultipart};
use parking_lot::Mutex;

use super::provider::ClientSettings;
use super::{Depth, Fault, LIST_BYTES_MAX, Retries, StoredFile, create_scratch, read_scratch};

/// Part size of a multipart upload.
const PIECE_BYTES: usize = 8 << 20;

/// Maximum in-flight parts per upload.
const PIECES_MAX: usize = 2;

/// A client for one folder of an object store.
#[derive(Debug, Clone)]
pub(super) struct Bucket {
    /// The URL that the user gave, ending in `/`.
    shown: String,
    /// The URL's path within the bucket: empty, or ending in `/`.
    folder: String,
    /// Replaced once the bucket turns out to require checksums.
    client: Arc<Mutex<Arc<dyn ObjectStore>>>,
    /// `None` for an in-memory store.
    settings: Option<Arc<ClientSettings>>,
}

/// The data of an upload, which may have to be sent more than once.
enum Content<'a> {
    Memory(Bytes),
    File(&'a File),
}

impl Bucket {
    /// Opens `scheme://rest`, configured from environment variables. Sends no request.
    pub(super) fn open(
        scheme: &str,
        rest: &str,
        variables: impl Iterator<Item = (String, String)>,
        retries: Retries,
    ) -> Result<Self> {
        let refused = |message: String| Error::new(Reason::InvalidRequest, message);
        let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
        let folder = folder.trim_matches('/');
        let is_part = |part: &str| !part.is_empty() && part != "." && part != "..";
        if bucket.is_empty() || !(folder.is_empty() || folder.split('/').all(is_part)) {
            let message =
                format!("{scheme}://{rest} is not a valid bucket URL; use {scheme}://BUCKET/PATH");
            return Err(refused(message));
        }

        let shown = format!("{scheme}://{}/", rest.trim_end_matches('/'));
        let settings = ClientSettings::new(&shown, scheme, bucket, variables, retries)?;
        let client = settings.build(None).map_err(|error| {
            let why = describe(&error);
            refused(format!("cannot open {shown} with the {}* variables: {why}", settings.prefix()))
        })?;
        Ok(Self { settings: Some(Arc::new(settings)), ..Self::new(shown, folder, client) })
    }

    pub(super) fn new(shown: String, folder: &str, client: Arc<dyn ObjectStore>) -> Self {
        let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        Self { shown, folder, client: Arc::new(Mutex::new(client)), settings: None }
    }

    fn client(&self) -> Arc<dyn ObjectStore> {
        Arc::clone(&self.client.lock())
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
        let listed = match self.client().list_with_delimiter(Some(&folder)).await {
            Ok(listed) => listed,
            Err(error) if Fault::of_request(&error) == Some(Fault::Outage) => {
                return Err(self.failed("list", "", &error));
            }
            Err(error) => {
                // Read a single object to get a more precise error, because `object_store` does not
                // classify the errors of list requests.
                let read = self.client().get(&self.path("backups")).await;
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
            Depth::Recursive => {
                self.client().list(Some(&folder)).map_ok(stored).try_collect().await
            }
            Depth::Shallow => {
                let listed = self.client().list_with_delimiter(Some(&folder)).await;
                listed.map(|listed| listed.objects.into_iter().map(stored).collect())
            }
        };
        found.map_err(|error| self.failed("list", under, &error))
    }

    pub(super) async fn read(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let found = match self.client().get(&self.path(path)).await {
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

    /// Reads at most the first `bytes` of a file. Returns nothing if the file is missing or
    /// archived.
    pub(super) async fn read_head(&self, path: &str, bytes: u64) -> Result<Vec<u8>> {
        let location = self.path(path);
        let read = async {
            // Object stores reject a range request for an empty object.
            match self.client().head(&location).await?.size.min(bytes) {
                0 => Ok(Vec::new()),
                end => self.client().get_range(&location, 0..end).await.map(Vec::from),
            }
        };
        match read.await {
            Err(object_store::Error::NotFound { .. }) => Ok(Vec::new()),
            Err(error) if Fault::of_request(&error) == Some(Fault::Archived) => Ok(Vec::new()),
            head => head.map_err(|error| self.failed("read", path, &error)),
        }
    }

    /// Reads the first byte of a file. A listing or a HEAD request also succeeds for an archived file.
    pub(super) async fn check_readable(&self, path: &str) -> Result<()> {
        match self.client().get_range(&self.path(path), 0..1).await {
            Err(object_store::Error::NotFound { .. }) => Err(super::is_missing(&self.show(path))),
            read => read.map(drop).map_err(|error| self.failed("read", path, &error)),
        }
    }

    pub(super) async fn write(&self, path: &str, content: Vec<u8>) -> Result<()> {
        self.upload(path, &Content::Memory(content.into())).await
    }

    /// Uploads a file. It becomes visible only when complete.
    pub(super) async fn store(&self, path: &str, file: &File) -> Result<()> {
        self.upload(path, &Content::File(file)).await
    }

    async fn upload(&self, path: &str, content: &Content<'_>) -> Result<()> {
        match self.send(&*self.client(), path, content).await {
            Err(error) if Fault::BadRequest.caused(&error) => {
                Box::pin(self.send_with_checksum(path, content, error)).await
            }
            Err(error) if Fault::Archived.caused(&error) => {
                Box::pin(self.replace_archived(path, content)).await
            }
            result => result,
        }
    }

    /// Repeats an upload that S3 has rejected, with the checksum header that Object Lock requires.
    ///
    /// The header is not sent at first, because some S3-compatible stores reject it. The request's
    /// signature already covers the SHA-256 of the content.
    async fn send_with_checksum(
        &self,
        path: &str,
        content: &Content<'_>,
        rejection: Error,
    ) -> Result<()> {
        let Some(settings) = self.settings.as_ref().filter(|it| it.is_s3()) else {
            return Err(rejection);
        };
        let client = settings.build(Some(Checksum::SHA256));
        let client = client.map_err(|error| self.failed("write", path, &error))?;

        match self.send(&*client, path, content).await {
            Ok(()) => *self.client.lock() = client,
            Err(error) if Fault::BadRequest.caused(&error) => return Err(rejection),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Replaces a blob in Azure's archive tier, which must be deleted first. Earlier backups may
    /// need the blob, so a spare copy holds its content until the replacement is stored.
    async fn replace_archived(&self, path: &str, content: &Content<'_>) -> Result<()> {
        let client = self.client();
        let spare = format!("{path}.spare");
        self.send(&*client, &spare, content).await?;

        self.remove(&[path.to_owned()]).await?;
        self.send(&*client, path, content).await.map_err(|error| {
            let message = format!(
                "{}; the archived file was deleted, so copy {} to its name if the next backup fails too",
                error.message(),
                self.show(&spare)
            );
            Error::new(error.reason(), message)
        })?;
        self.remove_unlocked(&[spare]).await.map(drop)
    }

    async fn send(
        &self,
        client: &dyn ObjectStore,
        path: &str,
        content: &Content<'_>,
    ) -> Result<()> {
        let refused = |error: object_store::Error| self.failed("write", path, &error);
        let file = match content {
            Content::File(file) => *file,
            Content::Memory(bytes) => {
                let sent = client.put(&self.path(path), bytes.clone().into()).await;
                return sent.map(drop).map_err(refused);
            }
        };
        let unread = |error: io::Error| {
            let message = format!("cannot read {}: {error}", file.display());
            Error::new(Reason::FailedPrecondition, message)
        };

        let mut opened = blocking(|| read_scratch(file)).map_err(unread)?;
        let mut piece = read_piece(&mut opened).map_err(unread)?;
        if piece.len() < PIECE_BYTES {
            let sent = client.put(&self.path(path), piece.into()).await;
            return sent.map(drop).map_err(refused);
        }

        let upload = client.put_multipart(&self.path(path)).await.map_err(refused)?;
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
        let found = match self.client().get(&self.path(path)).await {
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
        match self.remove_unlocked(paths).await?.first() {
            Some(path) => Err(self.locked("remove", path)),
            None => Ok(()),
        }
    }

    /// Like [`Self::remove`], but returns the files that a retention policy protects.
    pub(super) async fn remove_unlocked(&self, paths: &[String]) -> Result<BTreeSet<String>> {
        let locations: Vec<_> = paths.iter().map(|path| Ok(self.path(path))).collect();
        let mut results = self.client().delete_stream(stream::iter(locations).boxed());

        // The results are in the order of the paths, until a whole batch fails.
        let mut locked = BTreeSet::new();
        for path in paths {
            match results.next().await {
                Some(Ok(_) | Err(object_store::Error::NotFound { .. })) | None => {}
                Some(Err(error)) if Fault::of_request(&error) == Some(Fault::Locked) => {
                    locked.insert(path.clone());
                }
                Some(Err(error)) => return Err(self.failed("remove", path, &error)),
            }
        }
        Ok(locked)
    }

    fn locked(&self, operation: &str, path: &str) -> Error {
        Fault::Locked.error(format!(
            "cannot {operation} {}: the bucket's retention policy or a hold protects the existing file; wait until that ends, or use another backup name or target",
            self.show(path)
        ))
    }

    /// Converts an object store error into a message with the likely cause and remedy.
    fn failed(&self, operation: &str, path: &str, error: &object_store::Error) -> Error {
        use object_store::Error as Failure;
        let shown = self.show(path);
        let fault = Fault::of_request(error);
        let message = match error {
            _ if fault == Some(Fault::Locked) => return self.locked(operation, path),
            _ if fault == Some(Fault::Archived) => format!(
                "cannot {operation} {shown}: the file is in an archive storage class; restore or rehydrate it with the provider's tools"
            ),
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

        match fault {
            Some(fault) => fault.error(message),
            None => Error::new(Reason::FailedPrecondition, message),
        }
    }
}

/// Describes `error` with its root cause, which the HTTP client omits from its own messages.
fn describe(error: &object_store::Error) -> String {
    let summary = error.to_string();
    let cause = kvstore_net::root(error);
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a bucket URL. Opening sends no request to the object store.
    fn open(address: &str, variables: &[(&str, &str)]) -> Result<Bucket> {
        let (scheme, rest) = address.split_once("://").expect("an address");
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Bucket::open(scheme, rest, variables.iter().map(own), Retries::Full)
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
            ("s3://b", vec![("AWS_METADATA_ENDPOINT", "")], "AWS_METADATA_ENDPOINT"),
            ("gs://b", vec![("GCE_METADATA_HOST", "")], "GCE_METADATA_HOST"),
            ("az://b", vec![("AZURE_STORAGE_ACCOUNT_NAME", "a")], "AZURE_MSI_ENDPOINT"),
            ("az://b", vec![("AZURE_STORAGE_ACCOUNT_KEY", "a2V5")], "AZURE_STORAGE_ACCOUNT_NAME"),
        ] {
            let error = open(address, &variables).expect_err(address);
            let said = error.message();
            assert!(said.starts_with(address) && said.contains(name), "{said}");
        }
    }
}
