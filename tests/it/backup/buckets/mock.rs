//! An object store and metadata server on loopback, with the parts of the S3, Google Cloud Storage
//! and Azure APIs that small backups use. `tests/system/drills/backup_buckets.py` covers
//! multipart uploads.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Query, State};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, Uri};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

/// The access token that the metadata server issues.
const TOKEN: &str = "token-from-metadata";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cloud {
    S3,
    Google,
    Azure,
}

/// How the store handles the reads of some objects.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReadFault {
    /// Status 503 for this long after the first such read.
    Unavailable(Duration),
    Forbidden,
    /// No response to the first such read.
    Hang,
}

pub(super) struct Object {
    pub(super) content: Bytes,
    pub(super) modified: Timestamp,
    pub(super) is_archived: bool,
    pub(super) is_locked: bool,
}

/// The contents and the behavior of the bucket.
#[derive(Default)]
pub(super) struct Store {
    pub(super) objects: BTreeMap<String, Object>,
    /// The fault, and a substring of the keys that it affects.
    fault: Option<(ReadFault, &'static str)>,
    fault_began: Option<Instant>,
    /// True if the bucket has Object Lock, a retention policy or an immutability policy.
    pub(super) locks_objects: bool,
    /// True for an S3-compatible store that does not implement checksum headers.
    pub(super) rejects_checksums: bool,
    /// True if requests need the token of the metadata server.
    pub(super) needs_token: bool,
    /// The statuses with which the metadata server rejects the next requests, last first.
    pub(super) metadata_failures: Vec<StatusCode>,
    pub(super) metadata_requests: u32,
}

pub(super) struct MockBucket {
    pub(super) cloud: Cloud,
    address: String,
    store: Arc<Mutex<Store>>,
    _server: AbortOnDropHandle<()>,
}

impl MockBucket {
    pub(super) async fn start(cloud: Cloud) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address").to_string();
        let store = Arc::<Mutex<Store>>::default();

        let router = axum::Router::new().fallback(respond).with_state((cloud, Arc::clone(&store)));
        let server = tokio::spawn(async { axum::serve(listener, router).await.expect("serves") });
        Self { cloud, address, store, _server: AbortOnDropHandle::new(server) }
    }

    pub(super) fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock()
    }

    pub(super) fn fail_reads(&self, keys: &'static str, fault: ReadFault) {
        let mut store = self.store();
        store.fault = Some((fault, keys));
        store.fault_began = None;
    }

    pub(super) const fn url(&self) -> &'static str {
        match self.cloud {
            Cloud::S3 => "s3://bucket",
            Cloud::Google => "gs://bucket",
            Cloud::Azure => "az://bucket",
        }
    }

    /// Returns the variables that send all requests to this mock. With `needs_token`, they name its
    /// metadata server instead of credentials.
    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        let url = format!("http://{}", self.address);
        let mut variables = vec![
            ("AWS_ENDPOINT_URL", url.clone()),
            ("GOOGLE_BASE_URL", url.clone()),
            ("AZURE_STORAGE_ENDPOINT", url.clone()),
            ("AZURE_STORAGE_ACCOUNT_NAME", "account".to_owned()),
            // `object_store` has a fallback address, which must not be the real one.
            ("GCE_METADATA_IP", self.address.clone()),
        ];

        if self.store().needs_token {
            variables.extend([
                ("AWS_METADATA_ENDPOINT", url.clone()),
                ("GCE_METADATA_HOST", self.address.clone()),
                ("AZURE_MSI_ENDPOINT", format!("{url}/metadata/identity/oauth2/token")),
            ]);
        } else {
            let account = json!({
                "private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true,
            });
            variables.extend([
                ("AWS_ACCESS_KEY_ID", "id".to_owned()),
                ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
                ("GOOGLE_SERVICE_ACCOUNT_KEY", account.to_string()),
                ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5".to_owned()),
            ]);
        }
        variables
    }
}

async fn respond(
    State((cloud, store)): State<(Cloud, Arc<Mutex<Store>>)>,
    Query(query): Query<HashMap<String, String>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let path = decode(uri.path());
    let Some(key) = path.strip_prefix("/bucket").map(|key| key.trim_start_matches('/')) else {
        return store.lock().issue_token(&path, &headers);
    };

    let fault = store.lock().active_fault(&method, key);
    match fault {
        Some(ReadFault::Unavailable(_)) => return error(503, "ServiceUnavailable"),
        Some(ReadFault::Forbidden) => return error(403, "AccessDenied"),
        Some(ReadFault::Hang) => std::future::pending().await,
        None => {}
    }

    let mut store = store.lock();
    let has_token = headers.values().any(|value| value.as_bytes().ends_with(TOKEN.as_bytes()));
    if store.needs_token && !has_token {
        return error(403, "AccessDenied");
    }

    match method {
        Method::GET if key.is_empty() => store.list(cloud, &query),
        Method::GET | Method::HEAD => store.get(cloud, &method, key, &headers),
        Method::PUT => store.put(cloud, key, &headers, body),
        Method::DELETE => match store.delete(key) {
            Deletion::Done => StatusCode::NO_CONTENT.into_response(),
            Deletion::Missing => error(404, "NoSuchKey"),
            Deletion::Locked => error(403, "RetentionPolicyNotMet"),
        },
        _ if cloud == Cloud::S3 => store.delete_objects(&String::from_utf8_lossy(&body)),
        _ => store.delete_blobs(&String::from_utf8_lossy(&body)),
    }
}

enum Deletion {
    Done,
    Missing,
    Locked,
}

impl Store {
    fn active_fault(&mut self, method: &Method, key: &str) -> Option<ReadFault> {
        let (fault, _) =
            self.fault.filter(|(_, keys)| method == Method::GET && key.contains(keys))?;
        let is_first = self.fault_began.is_none();
        let began = self.fault_began.get_or_insert_with(Instant::now);

        let is_active = match fault {
            ReadFault::Unavailable(duration) => began.elapsed() < duration,
            ReadFault::Forbidden => true,
            ReadFault::Hang => is_first,
        };
        is_active.then_some(fault)
    }

    fn issue_token(&mut self, path: &str, headers: &HeaderMap) -> Response {
        self.metadata_requests += 1;
        if let Some(status) = self.metadata_failures.pop() {
            return status.into_response();
        }

        let has = |name: &str, value: &str| headers.get(name).is_some_and(|it| it == value);
        let body = match path {
            "/latest/api/token" => "session".to_owned(),
            "/latest/meta-data/iam/security-credentials/" => "role".to_owned(),
            "/latest/meta-data/iam/security-credentials/role"
                if has("x-aws-ec2-metadata-token", "session") =>
            {
                let credentials = json!({
                    "AccessKeyId": "id",
                    "SecretAccessKey": "secret",
                    "Token": TOKEN,
                    "Expiration": "2100-01-01T00:00:00Z",
                });
                credentials.to_string()
            }
            "/computeMetadata/v1/instance/service-accounts/default/token"
                if has("metadata-flavor", "Google") =>
            {
                json!({ "access_token": TOKEN, "expires_in": 3599, "token_type": "Bearer" })
                    .to_string()
            }
            "/metadata/identity/oauth2/token" if has("metadata", "true") => {
                json!({ "access_token": TOKEN, "expires_on": "4102444800" }).to_string()
            }
            _ => return StatusCode::FORBIDDEN.into_response(),
        };
        body.into_response()
    }

    fn list(&self, cloud: Cloud, query: &HashMap<String, String>) -> Response {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let mut xml = String::new();
        let mut folders = BTreeSet::new();

        for (key, object) in self.objects.iter().filter(|(key, _)| key.starts_with(prefix)) {
            let size = object.content.len();
            match key[prefix.len()..].split_once('/').filter(|_| query.contains_key("delimiter")) {
                Some((folder, _)) => folders.extend([format!("{prefix}{folder}/")]),
                None if cloud == Cloud::Azure => write!(
                    xml,
                    "<Blob><Name>{key}</Name><Properties><Last-Modified>{}</Last-Modified><Content-Length>{size}</Content-Length><Content-Type>application/octet-stream</Content-Type></Properties></Blob>",
                    http_date(object.modified)
                )
                .expect("written"),
                None => write!(
                    xml,
                    "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{}</LastModified></Contents>",
                    object.modified
                )
                .expect("written"),
            }
        }

        if cloud == Cloud::Azure {
            xml.extend(
                folders.iter().map(|it| format!("<BlobPrefix><Name>{it}</Name></BlobPrefix>")),
            );
            return format!("<EnumerationResults><Blobs>{xml}</Blobs></EnumerationResults>")
                .into_response();
        }
        xml.extend(
            folders
                .iter()
                .map(|it| format!("<CommonPrefixes><Prefix>{it}</Prefix></CommonPrefixes>")),
        );
        format!("<ListBucketResult>{xml}</ListBucketResult>").into_response()
    }

    fn get(&self, cloud: Cloud, method: &Method, key: &str, headers: &HeaderMap) -> Response {
        let Some(object) = self.objects.get(key) else { return error(404, "NoSuchKey") };
        match cloud {
            _ if !object.is_archived || method == Method::HEAD => {}
            Cloud::S3 => return error(403, "InvalidObjectState"),
            Cloud::Azure => return error(409, "BlobArchived"),
            Cloud::Google => {}
        }

        let metadata =
            [("etag", "\"1\"".to_owned()), ("last-modified", http_date(object.modified))];
        let range = headers.get("range").and_then(|range| {
            let (first, last) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
            Some((first.parse::<usize>().ok()?, last.parse::<usize>().ok()?))
        });
        let Some((first, last)) = range else {
            return (metadata, object.content.clone()).into_response();
        };

        let range = [("content-range", format!("bytes {first}-{last}/{}", object.content.len()))];
        (StatusCode::PARTIAL_CONTENT, metadata, range, object.content.slice(first..=last))
            .into_response()
    }

    fn put(&mut self, cloud: Cloud, key: &str, headers: &HeaderMap, content: Bytes) -> Response {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &content);
        let digest = base64::engine::general_purpose::STANDARD.encode(digest);
        let has_checksum = headers.get("x-amz-checksum-sha256").is_some_and(|it| *it == digest);
        let existing = self.objects.get(key);
        let is_locked = existing.is_some_and(|object| object.is_locked);

        match cloud {
            Cloud::S3 if self.locks_objects && !has_checksum => {
                return error(400, "InvalidRequest");
            }
            Cloud::S3 if self.rejects_checksums && has_checksum => {
                return error(501, "NotImplemented");
            }
            Cloud::Google if is_locked => return error(403, "RetentionPolicyNotMet"),
            Cloud::Azure if is_locked => return error(409, "BlobImmutableDueToPolicy"),
            Cloud::Azure if existing.is_some_and(|object| object.is_archived) => {
                return error(409, "BlobArchived");
            }
            _ => {}
        }

        // S3 locks versions, so an overwrite or a delete succeeds and only hides the locked version.
        let is_locked = self.locks_objects && cloud != Cloud::S3;
        let object = Object { content, modified: Timestamp::now(), is_archived: false, is_locked };
        self.objects.insert(key.to_owned(), object);
        [("etag", "\"1\"")].into_response()
    }

    fn delete(&mut self, key: &str) -> Deletion {
        if self.objects.get(key).is_some_and(|object| object.is_locked) {
            return Deletion::Locked;
        }
        self.objects.remove(key).map_or(Deletion::Missing, |_| Deletion::Done)
    }

    /// S3's DeleteObjects.
    fn delete_objects(&mut self, request: &str) -> Response {
        let mut xml = String::new();
        for (key, _) in request.split("<Key>").filter_map(|part| part.split_once("</Key>")) {
            self.objects.remove(key);
            write!(xml, "<Deleted><Key>{key}</Key></Deleted>").expect("written");
        }
        format!("<DeleteResult>{xml}</DeleteResult>").into_response()
    }

    /// Azure's Blob Batch.
    fn delete_blobs(&mut self, request: &str) -> Response {
        let paths =
            request.lines().filter_map(|line| line.strip_prefix("DELETE ")?.split(' ').next());
        let mut body = String::new();

        for (id, path) in paths.enumerate() {
            let status = match self.delete(decode(path).split_once("bucket/").expect("a key").1) {
                Deletion::Done => "202 Accepted",
                Deletion::Missing => "404 The specified blob does not exist.",
                Deletion::Locked => {
                    "409 This operation is not permitted as the blob is immutable due to a policy."
                }
            };
            write!(body, "--part\r\nContent-ID: {id}\r\n\r\nHTTP/1.1 {status}\r\n\r\n")
                .expect("written");
        }

        let content_type = [("content-type", "multipart/mixed; boundary=part")];
        (StatusCode::ACCEPTED, content_type, body + "--part--\r\n").into_response()
    }
}

fn error(status: u16, code: &str) -> Response {
    let status = StatusCode::from_u16(status).expect("a status");
    (status, format!("<Error><Code>{code}</Code></Error>")).into_response()
}

fn decode(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

fn http_date(time: Timestamp) -> String {
    time.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
}
