//! Configures the client of an object store from environment variables.
//!
//! | URL | store | environment variables | metadata server |
//! |---|---|---|---|
//! | `s3://BUCKET/PATH` | Amazon S3 and compatible stores | `AWS_*` | `AWS_METADATA_ENDPOINT` |
//! | `gs://BUCKET/PATH` | Google Cloud Storage | `GOOGLE_*` | `GCE_METADATA_HOST` |
//! | `az://CONTAINER/PATH` | Azure Blob Storage | `AZURE_*` | `AZURE_MSI_ENDPOINT` |
//!
//! A client is built only if the variables contain credentials or name a metadata server. Otherwise
//! `object_store` would query a link-local address, and use whatever identity it finds there.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};

use super::google_metadata::{HOST_VARIABLE, MetadataServer};
use super::watchdog::WatchdogConnector;

/// The age of a request after which a failure is final. It is long so that a download over a narrow
/// link can still be resumed, and so the number of retries is what limits an outage.
const RETRY_TIMEOUT: Duration = Duration::from_hours(1);

/// Connect timeout.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// How long a failed request to an object store is retried. `watchdog` retries stalled requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retries {
    /// For about a minute.
    Full,
    /// For about a second, so that a status request can report the cause before it times out.
    Brief,
}

impl Retries {
    fn config(self) -> RetryConfig {
        let (max_retries, max_backoff) = match self {
            Self::Full => (24, Duration::from_secs(3)),
            Self::Brief => (4, Duration::from_millis(300)),
        };

        // With a high base, most of the random delays reach the maximum, so their sum varies little.
        let init_backoff = Duration::from_millis(100);
        let backoff = BackoffConfig { init_backoff, max_backoff, base: 8.0 };
        RetryConfig { backoff, max_retries, retry_timeout: RETRY_TIMEOUT }
    }
}

/// A kind of object store.
struct Kind {
    scheme: &'static str,
    /// The prefix of the environment variables that configure this kind of store.
    prefix: &'static str,
    /// Alternative sets of credential variables. Any one complete set is enough.
    credentials: &'static [&'static [&'static str]],
    /// Further variables that are always required.
    needs: &'static [&'static str],
}

const KINDS: [Kind; 3] = [
    Kind {
        scheme: "s3",
        prefix: "AWS_",
        credentials: &[
            &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
            &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
            &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
            &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
            &["AWS_METADATA_ENDPOINT"],
        ],
        needs: &[],
    },
    Kind {
        scheme: "gs",
        prefix: "GOOGLE_",
        credentials: &[
            &["GOOGLE_APPLICATION_CREDENTIALS"],
            &["GOOGLE_SERVICE_ACCOUNT"],
            &["GOOGLE_SERVICE_ACCOUNT_KEY"],
            &[HOST_VARIABLE],
        ],
        needs: &[],
    },
    Kind {
        scheme: "az",
        prefix: "AZURE_",
        credentials: &[
            &["AZURE_STORAGE_ACCOUNT_KEY"],
            &["AZURE_STORAGE_SAS_TOKEN"],
            &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
            &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
            &["AZURE_MSI_ENDPOINT"],
        ],
        needs: &["AZURE_STORAGE_ACCOUNT_NAME"],
    },
];

/// The settings from which the clients of one bucket are built. They include credentials.
pub(super) struct ClientSettings {
    kind: &'static Kind,
    bucket: String,
    variables: BTreeMap<String, String>,
    retries: Retries,
}

/// Omits the variables, because they contain secrets.
impl fmt::Debug for ClientSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", self.kind.scheme, self.bucket)
    }
}

impl ClientSettings {
    /// Selects the `variables` for a bucket, and checks that they contain credentials.
    pub(super) fn new(
        shown: &str,
        scheme: &str,
        bucket: &str,
        variables: impl Iterator<Item = (String, String)>,
        retries: Retries,
    ) -> Result<Self> {
        let Some(kind) = KINDS.iter().find(|kind| kind.scheme == scheme) else {
            let message = format!(
                "backups go into a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH; {scheme}:// is not supported"
            );
            return Err(Error::new(Reason::InvalidRequest, message));
        };

        let is_relevant = |name: &str| name.starts_with(kind.prefix) || kind.is_credential(name);
        let variables = variables.filter(|(name, value)| is_relevant(name) && !value.is_empty());
        let settings =
            Self { kind, bucket: bucket.to_owned(), variables: variables.collect(), retries };
        if settings.has(kind.needs) && settings.credentials().is_some() {
            return Ok(settings);
        }

        let set = |names: &&[&str]| [kind.needs, *names].concat().join(" and ");
        let sets: Vec<_> = kind.credentials.iter().map(set).collect();
        let message = format!("{shown} needs credentials; set {}", sets.join(", or "));
        Err(Error::new(Reason::FailedPrecondition, message))
    }

    pub(super) const fn prefix(&self) -> &'static str {
        self.kind.prefix
    }

    pub(super) fn is_s3(&self) -> bool {
        self.kind.scheme == "s3"
    }

    fn has(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.variables.contains_key(*name))
    }

    /// Returns the first complete set of credential variables.
    fn credentials(&self) -> Option<&'static [&'static str]> {
        self.kind.credentials.iter().copied().find(|names| self.has(names))
    }

    /// Builds a client, whose uploads to S3 have a `checksum` header. Sends no request.
    pub(super) fn build(
        &self,
        checksum: Option<Checksum>,
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        // Allow plain HTTP only if the user configured an `http://` endpoint for the store itself.
        let mut endpoints = self.variables.iter().filter(|it| !self.kind.is_credential(it.0));
        let options = ClientOptions::new()
            .with_allow_http(endpoints.any(|(_, value)| value.starts_with("http://")))
            .with_connect_timeout(CONNECT_MAX)
            .with_timeout_disabled();

        // Ignore variables that `object_store` does not know, because they are meant for other
        // programs.
        macro_rules! configure {
            ($builder:ty) => {{
                let builder = <$builder>::new()
                    .with_client_options(options.clone())
                    .with_retry(self.retries.config())
                    .with_http_connector(WatchdogConnector);
                self.variables.iter().fold(builder, |builder, (name, value)| {
                    match name.to_ascii_lowercase().parse() {
                        Ok(key) => builder.with_config(key, value),
                        Err(_) => builder,
                    }
                })
            }};
        }

        match self.kind.scheme {
            "s3" => {
                let mut builder = configure!(AmazonS3Builder).with_bucket_name(&self.bucket);
                if let Some(checksum) = checksum {
                    builder = builder.with_checksum_algorithm(checksum);
                }
                Ok(Arc::new(builder.build()?))
            }
            "gs" => {
                // Batches use the JSON API, but `Fault` recognizes only the XML API's errors.
                let mut builder = configure!(GoogleCloudStorageBuilder)
                    .with_bucket_name(&self.bucket)
                    .with_disable_bulk_delete(true);
                if self.credentials() == Some(&[HOST_VARIABLE][..]) {
                    let host = &self.variables[HOST_VARIABLE];
                    let server = MetadataServer::new(host, options, self.retries.config())?;
                    builder = builder.with_credentials(Arc::new(server));
                }
                Ok(Arc::new(builder.build()?))
            }
            _ => {
                let builder = configure!(MicrosoftAzureBuilder).with_container_name(&self.bucket);
                Ok(Arc::new(builder.build()?))
            }
        }
    }
}

impl Kind {
    fn is_credential(&self, name: &str) -> bool {
        self.credentials.iter().any(|names| names.contains(&name))
    }
}
