//! Reads the keys and leases of etcd, and fails over between its members. Sends no writes.

use std::cell::Cell;
use std::error::Error as _;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use kvstore_core::command::etcd::Revision;
use kvstore_net as net;
use kvstore_net::proto::etcd::etcdserverpb::auth_client::AuthClient;
use kvstore_net::proto::etcd::etcdserverpb::kv_client::KvClient;
use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use kvstore_net::proto::etcd::etcdserverpb::{
    AuthStatusRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse,
};
use prost::Message as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status};

use super::dial::{Dialer, Session};
use crate::error::Error;

/// As a key, the lowest key. As the end of a range, no bound.
pub(super) const UNBOUNDED: Bytes = Bytes::from_static(&[0]);

/// Maximum size of a response, which bounds the memory of a migration.
pub(super) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The intended size of a page. etcd limits only the number of keys, so the limit is adjusted from
/// page to page.
const PAGE_BYTES: usize = 4 << 20;

const PAGE_KEYS_FIRST: usize = 16;
const PAGE_KEYS_MAX: usize = 10_000;

/// Maximum number of leases that are read concurrently.
const LEASE_READS_MAX: usize = 64;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_mins(1);

/// For how long a call is retried after its first failure, and the delay between attempts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Added if etcd drops the first connection, which is how it rejects a client's TLS settings.
const TLS_HINT: &str =
    "; check whether etcd requires https:// or a client certificate (--from-cert)";

/// The reason why an attempt to migrate has failed.
#[derive(Debug)]
pub(super) enum AttemptError {
    /// etcd has compacted a revision that the attempt needs. A new attempt may succeed.
    Compacted,
    Fatal(Error),
}

/// The etcd cluster to migrate.
pub(super) struct Source {
    dialer: Dialer,
    /// Counts the failovers, and selects the member.
    turn: Cell<usize>,
    /// The current connection, with the turn in which it was opened.
    session: Mutex<Option<(usize, Session)>>,
    /// The cluster id in the first response.
    cluster: Cell<Option<u64>>,
}

/// Reads all keys at one revision, a page at a time.
pub(super) struct Pages<'a> {
    source: &'a Source,
    revision: Revision,
    /// The first key of the next page, or `None` after the last page.
    start: Option<Bytes>,
    limit: usize,
}

impl Source {
    pub(super) fn new(dialer: Dialer) -> Self {
        Self { dialer, turn: Cell::new(0), session: Mutex::new(None), cluster: Cell::new(None) }
    }

    pub(super) const fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Returns the current revision, with a linearizable read.
    pub(super) async fn revision(&self) -> Result<Revision, AttemptError> {
        let request = RangeRequest { key: UNBOUNDED, count_only: true, ..RangeRequest::default() };
        Ok(self.range(request).await?.header.unwrap_or_default().revision.cast_unsigned())
    }

    /// True if `revision` exists and is not compacted.
    pub(super) async fn retains(&self, revision: Revision) -> Result<bool, AttemptError> {
        let request = RangeRequest { range_end: Bytes::new(), ..keys_from(UNBOUNDED, revision) };
        match self.range(request).await {
            Ok(_) => Ok(revision > 0),
            Err(status) if is_compacted(&status) => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    /// Returns the oldest readable revision that is at most `age_max` before the current revision.
    pub(super) async fn oldest_revision(&self, age_max: u64) -> Result<Revision, AttemptError> {
        let mut high = self.revision().await?;
        let mut low = high.saturating_sub(age_max).max(1);
        while low < high {
            let middle = low.midpoint(high);
            if self.retains(middle).await? {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }

    /// Returns whether authentication is enabled, and the revision of the users and roles. etcd 3.4
    /// lacks this call, and later releases may deny it.
    pub(super) async fn auth_status(&self) -> Option<(bool, u64)> {
        let read = async |session: Session| {
            let request = session.request(AuthStatusRequest {});
            AuthClient::new(session.channel).auth_status(request).await
        };
        let status = self.call(read).await.ok()?;
        Some((status.enabled, status.auth_revision))
    }

    /// Returns the number of keys at `revision`.
    pub(super) async fn count(&self, revision: Revision) -> Result<u64, AttemptError> {
        let request = RangeRequest { count_only: true, ..keys_from(UNBOUNDED, revision) };
        Ok(self.range(request).await?.count.cast_unsigned())
    }

    pub(super) const fn pages(&self, revision: Revision) -> Pages<'_> {
        Pages { source: self, revision, start: Some(UNBOUNDED), limit: PAGE_KEYS_FIRST }
    }

    /// Returns all leases with their remaining TTLs.
    pub(super) async fn leases(&self) -> Result<Vec<LeaseTimeToLiveResponse>, AttemptError> {
        // A member lists leases from its local state, which a linearizable read brings up to date.
        self.revision().await?;
        let list = async |session: Session| {
            let client = LeaseClient::new(session.channel.clone());
            let request = session.request(LeaseLeasesRequest {});
            client.max_decoding_message_size(RESPONSE_BYTES_MAX).lease_leases(request).await
        };
        let listed = self.call(list).await?.leases;

        let reads = stream::iter(listed).map(|lease| self.lease(lease.id));
        let leases = reads.buffer_unordered(LEASE_READS_MAX);
        leases.try_filter_map(async |lease| Ok(lease)).try_collect().await
    }

    /// Returns the lease `id`, or `None` if it has ended.
    pub(super) async fn lease(
        &self,
        id: i64,
    ) -> Result<Option<LeaseTimeToLiveResponse>, AttemptError> {
        let read = async |session: Session| {
            let request = session.request(LeaseTimeToLiveRequest { id, keys: false });
            LeaseClient::new(session.channel).lease_time_to_live(request).await
        };

        // The remaining TTL is also negative for an overdue lease that still has its keys.
        Ok(Some(self.call(read).await?).filter(|lease| lease.granted_ttl > 0))
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let read = async |session: Session| {
            let client = KvClient::new(session.channel.clone());
            let request = session.request(request.clone());
            client.max_decoding_message_size(RESPONSE_BYTES_MAX).range(request).await
        };
        let response = self.call(read).await?;

        let cluster = response.header.unwrap_or_default().cluster_id;
        if self.cluster.replace(Some(cluster)).is_some_and(|earlier| earlier != cluster) {
            return Err(Status::failed_precondition(
                "the --from addresses belong to different clusters",
            ));
        }
        Ok(response)
    }

    /// Sends a read, and retries it at the next member after a transient failure. Before the first
    /// response, each member is tried only once, so that a wrong address fails quickly.
    pub(super) async fn call<T>(
        &self,
        send: impl AsyncFn(Session) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let members = self.dialer.endpoints.len();
        let mut first_failure = None;
        let mut attempts = 0;
        loop {
            let turn = self.turn.get();
            let attempt = async {
                let session = self.session(turn).await?;
                timeout(CALL_TIMEOUT, send(session)).await.map_err(|_| timed_out())?
            };
            let status = match Box::pin(attempt).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };

            attempts += 1;
            let is_patient = self.cluster.get().is_some()
                && first_failure.get_or_insert_with(Instant::now).elapsed() < RETRY_TIMEOUT;
            if !is_transient(&status) || attempts >= members && !is_patient {
                let member = self.dialer.endpoints[turn % members].url();
                let is_dropped = self.cluster.get().is_none() && status.source().is_some();
                let hint = if is_dropped { TLS_HINT } else { "" };
                let message = format!("{member}: {}{hint}", cause(&status));
                return Err(Status::new(status.code(), message));
            }

            // A concurrent call may have failed over already.
            self.turn.set(self.turn.get().max(turn + 1));
            sleep(RETRY_DELAY).await;
        }
    }

    /// Makes the next call connect to the next member, and obtain a new token.
    pub(super) fn fail_over(&self) {
        self.turn.set(self.turn.get() + 1);
    }

    /// Returns the connection of `turn` or of a later turn.
    async fn session(&self, turn: usize) -> Result<Session, Status> {
        let mut current = self.session.lock().await;
        if let Some((_, session)) = current.as_ref().filter(|(opened, _)| *opened >= turn) {
            return Ok(session.clone());
        }
        if self.turn.get() > turn {
            return Err(Status::unavailable("a concurrent call could not connect"));
        }

        let endpoint = &self.dialer.endpoints[turn % self.dialer.endpoints.len()];
        let session = timeout(CONNECT_TIMEOUT, self.dialer.dial(endpoint)).await;
        let session = session.map_err(|_| timed_out())??;
        *current = Some((turn, session.clone()));
        Ok(session)
    }
}

impl Pages<'_> {
    /// Returns the next page, or `None` at the end. A page's `count` includes the later pages.
    pub(super) async fn next(&mut self) -> Result<Option<RangeResponse>, AttemptError> {
        let Some(start) = self.start.take() else { return Ok(None) };

        let page = loop {
            let limit = i64::try_from(self.limit).expect("the limit is small");
            let request = RangeRequest { limit, ..keys_from(start.clone(), self.revision) };
            match self.source.range(request).await {
                Err(status) if is_too_large(&status) && self.limit > 1 => {
                    self.limit = self.limit.div_ceil(8);
                }
                page => break page?,
            }
        };

        if let Some(last) = page.kvs.last().filter(|_| page.more) {
            self.start = Some([&last.key[..], &[0]].concat().into());

            let fitting = PAGE_BYTES / page.encoded_len().div_ceil(page.kvs.len());
            self.limit = fitting.clamp(1, PAGE_KEYS_MAX.min(4 * self.limit));
        }
        Ok(Some(page))
    }
}

fn keys_from(start: Bytes, revision: Revision) -> RangeRequest {
    let revision = revision.cast_signed();
    RangeRequest { key: start, range_end: UNBOUNDED, revision, ..RangeRequest::default() }
}

pub(super) fn timed_out() -> Status {
    Status::deadline_exceeded("the request timed out")
}

/// True if another member or a new token may help. Broken connections have several of these codes.
pub(super) fn is_transient(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unauthenticated, Unavailable, Unknown};

    matches!(
        status.code(),
        Unavailable | DeadlineExceeded | Cancelled | Unknown | Internal | Unauthenticated
    ) || status.message().ends_with("too many requests")
        || status.message().ends_with("revision of auth store is old")
}

fn is_compacted(status: &Status) -> bool {
    status.message().ends_with("required revision has been compacted")
}

/// True if either side has rejected a response because of its size.
fn is_too_large(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted) && !is_compacted(status)
}

/// Returns etcd's message, or the root cause of a transport error.
fn cause(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), net::root)
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> Self {
        if is_compacted(&status) {
            return Self::Compacted;
        }
        Self::Fatal(Error::Failed(format!("cannot read from etcd: {}", cause(&status))))
    }
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        Self::Fatal(error)
    }
}

impl From<AttemptError> for Error {
    fn from(error: AttemptError) -> Self {
        match error {
            AttemptError::Fatal(error) => error,
            AttemptError::Compacted => Self::Failed(
                "etcd compacted its history faster than it could be read; suspend compaction, which is --auto-compaction-retention of etcd or --etcd-compaction-interval of kube-apiserver".to_owned(),
            ),
        }
    }
}
