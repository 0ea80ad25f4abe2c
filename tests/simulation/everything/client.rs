//! A client of the simulated cluster. It sends each request to a random node with a random
//! deadline, and checks the invariants that apply to every response.

use std::cell::Cell;
use std::fmt::Debug;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use kvstore_api::Api;
use kvstore_api::call::Call;
use kvstore_api::memory::{CALL_BYTES, CallMemory};
use kvstore_core::access::{
    Access, Caller, ChangeRecord, Connection, Document, LastToken, Role, Token, TokenHash,
    UserChange, make_token,
};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_db::budget::Share;
use kvstore_net::proto::v1::{self, Consistency, get_response, item};
use kvstore_simulator::NodeIndex;
use kvstore_storage::util::time::Timestamp;
use tokio::time::{Instant, timeout};

use super::Check;
use super::deployment::{Deployment, Services};
use super::world::{Entries, Entry, Snapshot, World};

/// Maximum virtual time that a simulation run waits for any condition.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);

/// A unary request of the public API.
pub(super) trait Request: Clone + Debug {
    type Response;

    fn send(self, api: &Api, call: Call) -> LocalBoxFuture<'_, Result<Self::Response>>;
}

macro_rules! requests {
    ($($method:ident: $request:ident -> $response:ident;)*) => {$(
        impl Request for v1::$request {
            type Response = v1::$response;

            fn send(self, api: &Api, call: Call) -> LocalBoxFuture<'_, Result<v1::$response>> {
                api.$method(self, call).boxed_local()
            }
        }
    )*};
}

requests! {
    put: PutRequest -> PutResponse;
    get: GetRequest -> GetResponse;
    delete: DeleteRequest -> DeleteResponse;
    batch_put: BatchPutRequest -> BatchPutResponse;
    batch_get: BatchGetRequest -> BatchGetResponse;
    range: RangeRequest -> RangeResponse;
    txn: TxnRequest -> TxnResponse;
    delete_range: DeleteRangeRequest -> DeleteRangeResponse;
    touch: TouchRequest -> TouchResponse;
    patch: PatchRequest -> PatchResponse;
    count: CountRequest -> CountResponse;
    grant_lease: GrantLeaseRequest -> GrantLeaseResponse;
    renew_leases: RenewLeasesRequest -> RenewLeasesResponse;
    revoke_lease: RevokeLeaseRequest -> RevokeLeaseResponse;
    get_lease: GetLeaseRequest -> GetLeaseResponse;
    list_leases: ListLeasesRequest -> ListLeasesResponse;
    query: QueryRequest -> QueryResponse;
    aggregate: AggregateRequest -> AggregateResponse;
    create_index: CreateIndexRequest -> CreateIndexResponse;
    list_indexes: ListIndexesRequest -> ListIndexesResponse;
    drop_index: DropIndexRequest -> DropIndexResponse;
    enable_history: EnableHistoryRequest -> EnableHistoryResponse;
    disable_history: DisableHistoryRequest -> DisableHistoryResponse;
    list_history_policies: ListHistoryPoliciesRequest -> ListHistoryPoliciesResponse;
    list_versions: ListVersionsRequest -> ListVersionsResponse;
    get_version: GetVersionRequest -> GetVersionResponse;
    rollback: RollbackRequest -> RollbackResponse;
    purge_history: PurgeHistoryRequest -> PurgeHistoryResponse;
    get_usage: GetUsageRequest -> GetUsageResponse;
    get_activity: GetActivityRequest -> GetActivityResponse;
    set_quota: SetQuotaRequest -> SetQuotaResponse;
    list_quotas: ListQuotasRequest -> ListQuotasResponse;
    list_tenants: ListTenantsRequest -> ListTenantsResponse;
    claim_jobs: ClaimJobsRequest -> ClaimJobsResponse;
    renew_claims: RenewClaimsRequest -> RenewClaimsResponse;
    fail_job: FailJobRequest -> FailJobResponse;
    retry_dead_jobs: RetryDeadJobsRequest -> RetryDeadJobsResponse;
    list_queues: ListQueuesRequest -> ListQueuesResponse;
    create_feed: CreateFeedRequest -> CreateFeedResponse;
    delete_feed: DeleteFeedRequest -> DeleteFeedResponse;
    list_feeds: ListFeedsRequest -> ListFeedsResponse;
    read_feed: ReadFeedRequest -> ReadFeedResponse;
    acknowledge_feed: AcknowledgeFeedRequest -> AcknowledgeFeedResponse;
}

/// True if a write that failed with `error` may have been applied.
pub(super) const fn is_unknown(error: &Error) -> bool {
    matches!(error.kind(), Kind::Unknown | Kind::Internal)
}

/// A simulated client that sends requests to random nodes and checks every response.
pub(super) struct Client<'a> {
    pub(super) world: &'a World,
    pub(super) deployment: &'a Deployment,
    /// The client's index within its workload. Client 0 avoids paused nodes, so that the workload
    /// keeps running while the other clients wait for a paused node.
    pub(super) number: u32,
    next_node: Cell<Option<NodeIndex>>,
    pub(super) caller: Caller,
}

impl<'a> Client<'a> {
    pub(super) const fn new(world: &'a World, deployment: &'a Deployment, number: u32) -> Self {
        Self { world, deployment, number, next_node: Cell::new(None), caller: Caller::OPEN }
    }

    /// Returns a client that has authenticated as the administrator `name`.
    pub(super) fn as_user(&self, name: &str) -> Self {
        self.with_role(name, None)
    }

    /// Like [`Self::as_user`], but `role` replaces the administrator's rights.
    pub(super) fn with_role(&self, name: &str, role: Option<Role>) -> Self {
        let secret = make_token([1; 32]);
        let role_name = if role.is_some() { "own" } else { "admin" };
        let user =
            UserChange { roles: Some([role_name.to_owned()].into()), ..UserChange::default() };
        let token = Token { user: name.to_owned(), ..Token::default() };
        let mut users = Document::default();
        if let Some(role) = role {
            users.set_role(role_name, role).expect("a valid role");
        }
        users.set_user(name, user, ChangeRecord::default(), false).expect("a valid user");
        users.add_token(TokenHash::of(&secret), token).expect("the user exists");

        let connection = Connection {
            address: ([127, 0, 0, 1], 1).into(),
            is_guarded: true,
            channel: None,
            certificate: None,
            last_token: LastToken::default(),
        };
        let access = Access::default();
        access.follow(Some(&users));
        let caller = access.identify(&connection, Some(&secret), Timestamp::BEGINNING);
        Self {
            caller: caller.expect("a valid token"),
            ..Self::new(self.world, self.deployment, self.number)
        }
    }

    /// Waits until a node starts, and directs the next request to that node. Returns false if the
    /// workloads are stopped first.
    pub(super) async fn await_restart(&self) -> bool {
        let node = self.world.stopping.run_until_cancelled(self.deployment.next_start()).await;
        self.next_node.set(node);
        node.is_some()
    }

    /// Directs the next request to one of `nodes`, if there is any.
    pub(super) fn prefer(&self, nodes: &[NodeIndex]) {
        self.next_node.set((!nodes.is_empty()).then(|| self.world.pick(nodes)));
    }

    fn pick_node(&self) -> NodeIndex {
        let cluster = &self.deployment.cluster;
        let is_paused = |node| cluster.running(node).is_some_and(|it| it.process.is_paused());
        let mut nodes = cluster.present();
        if self.number == 0 && nodes.len() > 1 {
            nodes.retain(|node| !is_paused(*node));
        }
        self.next_node.take().unwrap_or_else(|| self.world.pick(&nodes))
    }

    /// Runs `handler` on a random node. If that node crashes, the outcome is unknown.
    pub(super) async fn call<T>(
        &self,
        handler: impl AsyncFnOnce(&Services, Call) -> Result<T>,
    ) -> Result<T> {
        let (world, node) = (self.world, self.pick_node());
        let Some(running) = self.deployment.cluster.running(node) else {
            return Err(Error::new(Reason::NotServing, "connection refused"));
        };
        let services = self.deployment.services(node);
        let deadline = Duration::from_millis(world.random(50..2_000));
        let handled = running.process.run(async {
            let call = Call::within(self.caller.clone(), Some(deadline), services.api.limits());
            let memory = CallMemory::new(&services.memory, CALL_BYTES, Share::ThreeQuarters)?;
            handler(&services, call.charged_to(memory)).await
        });
        let lost = || Err(Error::new(Reason::OutcomeUnknown, "connection lost"));
        let response = tokio::select! {
            biased;
            () = running.crashed.cancelled() => lost(),
            response = timeout(TIMEOUT, handled) => response.unwrap_or_else(|_| {
                world.record.violate(format!("node {node} did not respond within {TIMEOUT:?}"));
                lost()
            }),
        };
        world.count("requests");
        if let Err(error) = &response {
            tracing::debug!(node, %error, "a request failed");
            match error.kind() {
                Kind::Invalid | Kind::Corruption => {
                    world.record.violate(format!("node {node} failed a valid request: {error}"));
                }
                Kind::Unknown => world.count("error: outcome unknown"),
                Kind::Unavailable | Kind::Overloaded => world.count("error: not applied"),
                _ => {}
            }
        }
        response
    }

    /// Sends a request once.
    pub(super) async fn send<R: Request>(&self, request: R) -> Result<R::Response> {
        self.call(async |node, call| request.send(&node.api, call).await).await
    }

    /// Sends a write with a request id up to `attempts` times. Returns OUTCOME_UNKNOWN if no
    /// attempt gets a result and at least one attempt may have been applied.
    pub(super) async fn send_with_retries<R: Request>(
        &self,
        request: R,
        attempts: u32,
    ) -> Result<R::Response> {
        let mut failure = Error::new(Reason::NotServing, "it was not sent");
        for _ in 0..attempts {
            match self.send(request.clone()).await {
                Err(error) if error.kind() != Kind::Mismatch => {
                    failure = if is_unknown(&failure) { failure } else { error };
                    self.world.sleep_ms(1..50).await;
                }
                response => {
                    if is_unknown(&failure) {
                        self.world.count("retry: resolved an unknown outcome");
                    }
                    return response;
                }
            }
        }
        Err(failure)
    }

    /// Sends an idempotent request until it succeeds.
    pub(super) async fn send_until_ok<R: Request>(&self, request: R) -> Check<R::Response> {
        self.until_ok(&request, async || self.send(request.clone()).await).await
    }

    /// Like [`Self::send_until_ok`], but returns `None` if the request fails for one of `reasons`.
    pub(super) async fn send_until_ok_or<R: Request>(
        &self,
        request: R,
        reasons: &[Reason],
    ) -> Check<Option<R::Response>> {
        let attempt = async || match self.send(request.clone()).await {
            Err(error) if reasons.contains(&error.reason()) => Ok(None),
            response => response.map(Some),
        };
        self.until_ok(&request, attempt).await
    }

    /// Repeats `read` until it finds no keys. On timeout, reports `violation`.
    pub(super) async fn until_empty(
        &self,
        violation: &str,
        read: impl AsyncFn() -> Check<Entries>,
    ) -> Check {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let found = read().await?;
            if found.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("{violation}: {found:?}"));
            }
            self.world.sleep_ms(200..700).await;
        }
    }

    /// Repeats `attempt` until it succeeds. On timeout, reports a liveness violation with the
    /// description in `what`.
    pub(super) async fn until_ok<T>(
        &self,
        what: impl Debug,
        attempt: impl AsyncFn() -> Result<T>,
    ) -> Check<T> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match attempt().await {
                Ok(response) => return Ok(response),
                Err(error) if Instant::now() > deadline => {
                    return Err(format!("{what:?} still fails after {TIMEOUT:?}: {error}"));
                }
                Err(_) => self.world.sleep_ms(1..200).await,
            }
        }
    }

    /// Reads one key with Get.
    pub(super) async fn get(&self, key: &str) -> Result<Option<Entry>> {
        let request = v1::GetRequest { key: key.to_owned(), ..Default::default() };
        let v1::GetResponse { key, version, ttl, content, lease } = match self.send(request).await {
            Err(error) if error.reason() == Reason::KeyNotFound => return Ok(None),
            response => response?,
        };
        let content = content.map(|content| match content {
            get_response::Content::Value(text) => item::Content::Value(text),
            get_response::Content::Raw(bytes) => item::Content::Raw(bytes),
        });
        Ok(Some(self.world.observe(v1::Item { key, version, ttl, content, lease }).1))
    }

    /// Reads keys with BatchGet.
    pub(super) async fn get_many(&self, keys: &[String], level: Consistency) -> Result<Entries> {
        let request = v1::BatchGetRequest { keys: keys.to_vec(), consistency: level.into() };
        let items = self.send(request).await?.items;
        Ok(items.into_iter().map(|item| self.world.observe(item)).collect())
    }

    /// Reads keys with a linearizable BatchGet, with retries.
    pub(super) async fn read_keys(&self, keys: &[String]) -> Check<Entries> {
        self.until_ok(keys, async || self.get_many(keys, Consistency::Linearizable).await).await
    }

    /// Reads the keys under `prefix` with a SNAPSHOT Range, each page at a random node.
    pub(super) async fn snapshot(&self, prefix: &str) -> Result<Snapshot> {
        let (started, mut entries) = (self.world.now(), Entries::new());
        let mut request = v1::RangeRequest {
            prefix: Some(prefix.to_owned()),
            limit: Some(self.world.random(100..1_000)),
            consistency: Consistency::Snapshot.into(),
            ..Default::default()
        };
        loop {
            let page = self.send(request.clone()).await?;
            entries.extend(page.items.into_iter().map(|item| self.world.observe(item)));
            if page.next_page_token.is_empty() {
                return Ok(Snapshot { started, entries, is_backup: false });
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Reads all keys, with retries.
    pub(super) async fn read_all(&self) -> Check<Snapshot> {
        self.until_ok("a snapshot of all keys", async || self.snapshot("").await).await
    }
}
