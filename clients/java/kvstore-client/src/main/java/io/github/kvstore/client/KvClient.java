package io.github.kvstore.client;

import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.StatsResponse;
import java.time.Duration;
import java.time.Instant;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.BinaryOperator;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * A blocking kvstore client. The client is thread-safe, and an application normally needs only one.
 *
 * <pre>{@code
 * try (KvClient client = KvClient.create("http://127.0.0.1:9090")) {
 *   client.put("user/1", new User("Ada", 36));
 *   Optional<User> user = client.get("user/1", User.class);
 * }
 * }</pre>
 *
 * <p>Calls retry and fail over within their timeout, and a retried write is applied only once.
 * Errors are subclasses of {@link KvException}. Interrupting a thread cancels its call and leaves
 * the interrupt flag set.
 */
public final class KvClient implements AutoCloseable {
  final Transport transport;
  final Calls calls;
  final Duration timeout;
  private final AsyncKvClient async;

  KvClient(Transport transport, Duration timeoutOverride) {
    this.transport = transport;
    this.calls = transport.calls();
    this.async = new AsyncKvClient(transport, timeoutOverride);
    this.timeout = async.timeout;
  }

  /** Returns a builder with the default settings. */
  public static KvClientBuilder builder() {
    return new KvClientBuilder();
  }

  /** Creates a client for the given endpoints, or for the default endpoints if none is given. */
  public static KvClient create(String... endpoints) {
    return endpoints.length == 0 ? builder().build() : builder().endpoints(endpoints).build();
  }

  /** Returns the asynchronous API, which shares this client's connections and timeout. */
  public AsyncKvClient async() {
    return async;
  }

  /**
   * Returns a view of this client with another timeout. The view is cheap and needs no closing;
   * closing it closes this client.
   */
  public KvClient withTimeout(Duration timeout) {
    return new KvClient(transport, Checks.timeout(timeout));
  }

  /** Returns the codec that converts documents. */
  public JsonCodec codec() {
    return transport.json().codec();
  }

  /** Reads a key. The result is empty if the key does not exist. */
  public Optional<Entry> get(String key) {
    return get(key, GetOptions.defaults());
  }

  /** Like {@link #get(String)}, with options. */
  public Optional<Entry> get(String key, GetOptions options) {
    return execute(calls.get(key, options, entry -> entry));
  }

  /**
   * Reads and decodes a document. The result is empty if the key does not exist or holds JSON null.
   */
  public <T> Optional<T> get(String key, Class<T> type) {
    return get(key, type, GetOptions.defaults());
  }

  /** Like {@link #get(String, Class)}, with options. */
  public <T> Optional<T> get(String key, Class<T> type, GetOptions options) {
    return execute(calls.get(key, options, entry -> entry.value(type)));
  }

  /** Stores a value as JSON, and returns the new version. */
  public long put(String key, Object value) {
    return put(key, value, PutOptions.defaults());
  }

  /** Like {@link #put(String, Object)}, with options. */
  public long put(String key, Object value, PutOptions options) {
    return execute(calls.put(key, value, options));
  }

  /** Stores JSON text byte for byte, and returns the new version. */
  public long putText(String key, String json) {
    return putText(key, json, PutOptions.defaults());
  }

  /** Like {@link #putText(String, String)}, with options. */
  public long putText(String key, String json, PutOptions options) {
    return execute(calls.put(key, new JsonText(json), options));
  }

  /** Stores arbitrary bytes, and returns the new version. */
  public long putRaw(String key, byte[] bytes) {
    return putRaw(key, bytes, PutOptions.defaults());
  }

  /** Like {@link #putRaw(String, byte[])}, with options. */
  public long putRaw(String key, byte[] bytes, PutOptions options) {
    return execute(calls.putRaw(key, bytes, options));
  }

  /** Deletes a key, and returns whether the key existed. */
  public boolean delete(String key) {
    return delete(key, WriteOptions.defaults());
  }

  /** Like {@link #delete(String)}, with options. */
  public boolean delete(String key, WriteOptions options) {
    return execute(calls.delete(key, options));
  }

  /** Sets an existing key's TTL, and returns the unchanged version. */
  public long touch(String key, Duration ttl) {
    return touch(key, ttl, WriteOptions.defaults());
  }

  /** Like {@link #touch(String, Duration)}, with options. */
  public long touch(String key, Duration ttl, WriteOptions options) {
    return execute(calls.touch(key, ttl, options));
  }

  /** Removes an existing key's TTL or lease, and returns the unchanged version. */
  public long persist(String key) {
    return persist(key, WriteOptions.defaults());
  }

  /** Like {@link #persist(String)}, with options. */
  public long persist(String key, WriteOptions options) {
    return execute(calls.persist(key, options));
  }

  /** Applies a JSON Merge Patch (RFC 7396), and returns the new version. */
  public long mergePatch(String key, Object patch) {
    return mergePatch(key, patch, PatchOptions.defaults());
  }

  /** Like {@link #mergePatch(String, Object)}, with options. */
  public long mergePatch(String key, Object patch, PatchOptions options) {
    return execute(calls.mergePatch(key, patch, options));
  }

  /** Applies a JSON Merge Patch given as text, and returns the new version. */
  public long mergePatchText(String key, String json) {
    return mergePatchText(key, json, PatchOptions.defaults());
  }

  /** Like {@link #mergePatchText(String, String)}, with options. */
  public long mergePatchText(String key, String json, PatchOptions options) {
    return execute(calls.mergePatch(key, new JsonText(json), options));
  }

  /** Applies a list of JSON Patch (RFC 6902) operations, and returns the new version. */
  public long jsonPatch(String key, Object operations) {
    return jsonPatch(key, operations, PatchOptions.defaults());
  }

  /** Like {@link #jsonPatch(String, Object)}, with options. */
  public long jsonPatch(String key, Object operations, PatchOptions options) {
    return execute(calls.jsonPatch(key, operations, options));
  }

  /** Applies a JSON Patch given as text, and returns the new version. */
  public long jsonPatchText(String key, String json) {
    return jsonPatchText(key, json, PatchOptions.defaults());
  }

  /** Like {@link #jsonPatchText(String, String)}, with options. */
  public long jsonPatchText(String key, String json, PatchOptions options) {
    return execute(calls.jsonPatch(key, new JsonText(json), options));
  }

  /** Stores several values as JSON atomically, and returns their number. */
  public int batchPut(Map<String, ?> entries) {
    return batchPut(entries, BatchPutOptions.defaults());
  }

  /** Like {@link #batchPut(Map)}, with options. */
  public int batchPut(Map<String, ?> entries, BatchPutOptions options) {
    return execute(calls.batchPut(entries, options));
  }

  /** Stores several JSON texts atomically, and returns their number. */
  public int batchPutText(Map<String, String> entries) {
    return batchPutText(entries, BatchPutOptions.defaults());
  }

  /** Like {@link #batchPutText(Map)}, with options. */
  public int batchPutText(Map<String, String> entries, BatchPutOptions options) {
    return execute(calls.batchPutText(entries, options));
  }

  /** Reads several keys, in the given order. Missing keys are omitted. */
  public List<Entry> batchGet(Collection<String> keys) {
    return batchGet(keys, Consistency.LINEARIZABLE);
  }

  /** Like {@link #batchGet(Collection)}, with a consistency level. */
  public List<Entry> batchGet(Collection<String> keys, Consistency consistency) {
    return execute(calls.batchGet(keys, consistency));
  }

  /**
   * Returns the entries of a range in key order. The stream fetches pages on demand, each with its
   * own timeout, and needs no closing.
   */
  public Stream<Entry> range(KeyRange range) {
    return range(range, RangeOptions.defaults());
  }

  /** Like {@link #range(KeyRange)}, with options. */
  public Stream<Entry> range(KeyRange range, RangeOptions options) {
    return ScanCursor.of(range, options, transport.json()).stream(this);
  }

  /**
   * Lists one folder level lazily. Keys that contain the delimiter after the range's prefix are
   * grouped into subfolders.
   */
  public Stream<FolderItem> listFolder(KeyRange range, String delimiter) {
    return listFolder(range, delimiter, RangeOptions.defaults());
  }

  /** Like {@link #listFolder(KeyRange, String)}, with options. */
  public Stream<FolderItem> listFolder(KeyRange range, String delimiter, RangeOptions options) {
    return RangeQuery.folder(range, delimiter, options, transport.json()).stream(this);
  }

  /** Counts the keys in a range. A large range takes several calls, each with its own timeout. */
  public long count(KeyRange range) {
    return count(range, CountOptions.defaults());
  }

  /** Like {@link #count(KeyRange)}, with options. */
  public long count(KeyRange range, CountOptions options) {
    return sum(token -> calls.count(range, options, token));
  }

  private long sum(Function<String, Call<?, ?, PartialResult<Long>>> pageAt) {
    return reduce(pageAt, 0L, Long::sum);
  }

  private <T> T reduce(
      Function<String, Call<?, ?, PartialResult<T>>> pageAt, T initial, BinaryOperator<T> merge) {
    T total = initial;
    String token = "";
    do {
      PartialResult<T> page = execute(pageAt.apply(token));
      total = merge.apply(total, page.value());
      token = page.nextPageToken();
    } while (!token.isEmpty());
    return total;
  }

  /** Like {@link #range(KeyRange)}, but can also order by fields. */
  public Stream<Entry> query(KeyRange range, QueryOptions options) {
    return QueryCursor.of(range, options, transport.json()).stream(this);
  }

  /**
   * Reads one page of a query, of at most the limit or the page size of the options. The token is
   * empty for the first page, and otherwise the {@link QueryPage#nextPageToken} of the previous
   * page.
   */
  public QueryPage queryPage(KeyRange range, QueryOptions options, String pageToken) {
    return execute(QueryCursor.of(range, options, transport.json()).pageAt(pageToken));
  }

  /**
   * Counts the entries that {@link #query} would return. The options must not set a limit, a page
   * size or a projection.
   */
  public long queryCount(KeyRange range, QueryOptions options) {
    return sum(QueryCursor.of(range, options, transport.json())::count);
  }

  /**
   * Counts and totals the selected documents. Without {@link AggregateOptions#withGroupBy}, there
   * is exactly one group. The timeout applies to each page.
   */
  public List<AggregateGroup> aggregate(KeyRange range, AggregateOptions options) {
    return reduce(
        token -> options.page(range, token, transport.json()), List.of(), (earlier, last) -> last);
  }

  /** Reads the first page of a query, and returns how the page was read. */
  public QueryPlan explain(KeyRange range, QueryOptions options) {
    return execute(QueryCursor.of(range, options, transport.json()).explain());
  }

  /**
   * Creates a secondary index, and waits until it is ready. Only {@link #withTimeout} limits the
   * wait, and the build continues after a timeout. Repeating the call is not an error, but a
   * different definition with the same name is. Needs the admin permission.
   *
   * <p>The server's warning about a probable mistake, such as a wildcard in the prefix, is logged.
   */
  public IndexInfo createIndex(String name, IndexOptions options) {
    Threads.checkMayBlock();
    return BackgroundBuild.ofIndex(async, name, options).run();
  }

  /** Lists the indexes that the user can query, in name order, with their size and use. */
  public List<IndexInfo> listIndexes() {
    return execute(IndexCalls.list());
  }

  /**
   * Drops an index or cancels its build, and returns whether the index existed. Needs the admin
   * permission.
   */
  public boolean dropIndex(String name) {
    return execute(IndexCalls.drop(name));
  }

  /**
   * Runs a conditional transaction. A failed condition is reported in the result, and is not an
   * error.
   */
  public TxnResult txn(Txn txn) {
    return execute(calls.txn(txn));
  }

  /**
   * Deletes the keys in a range, and returns their number. The call is not atomic, and the number
   * omits keys that a failed attempt deleted. The range needs a prefix or both bounds, unless it
   * comes from {@link KeyRange#all}. A bound must start with the prefix.
   */
  public long deleteRange(KeyRange range) {
    return execute(calls.deleteRange(range, null));
  }

  /** Like {@link #deleteRange(KeyRange)}, with a {@linkplain PutOptions#withComment comment}. */
  public long deleteRange(KeyRange range, String comment) {
    return execute(calls.deleteRange(range, Checks.comment(comment)));
  }

  /**
   * Creates the history policy of a prefix or changes its limits, and waits until the existing
   * values are recorded. Only {@link #withTimeout} limits the wait. Needs the admin permission.
   *
   * <p>The server's warning about a probable mistake, such as a wildcard in the prefix, is logged.
   */
  public HistoryPolicy enableHistory(String prefix, HistoryLimits limits) {
    Threads.checkMayBlock();
    return BackgroundBuild.ofHistory(async, prefix, () -> HistoryCalls.enable(prefix, limits))
        .run();
  }

  /**
   * Like {@link #enableHistory}, for the keys that start with a pattern, in which a segment {@code
   * *} stands for any one segment.
   */
  public HistoryPolicy enableHistoryPattern(String pattern, HistoryLimits limits) {
    return enableHistoryPattern(pattern, "/", limits);
  }

  /**
   * Like {@link #enableHistoryPattern(String, HistoryLimits)}, with the character that ends a
   * segment.
   */
  public HistoryPolicy enableHistoryPattern(
      String pattern, String delimiter, HistoryLimits limits) {
    Threads.checkMayBlock();
    return BackgroundBuild.ofHistory(
            async, pattern, () -> HistoryCalls.enablePattern(pattern, delimiter, limits))
        .run();
  }

  /**
   * Removes a policy, deletes its history, and returns whether the policy existed. Needs the admin
   * permission.
   */
  public boolean disableHistory(String prefix) {
    return execute(HistoryCalls.disable(prefix));
  }

  /** Like {@link #disableHistory}, for the policy of a pattern. */
  public boolean disableHistoryPattern(String pattern) {
    return execute(HistoryCalls.disablePattern(pattern));
  }

  /** Lists the policies that cover keys which the user may read, in prefix order. */
  public List<HistoryPolicy> historyPolicies() {
    return execute(HistoryCalls.policies());
  }

  /** Reads the versions of a key lazily, newest first. */
  public Stream<KeyVersion> history(String key) {
    return history(key, HistoryOptions.defaults());
  }

  /** Like {@link #history(String)}, with options. */
  public Stream<KeyVersion> history(String key, HistoryOptions options) {
    return VersionCursor.ofKey(key, options).stream(this);
  }

  /** Like {@link #history(String)}, for all keys under a prefix, in key order. */
  public Stream<KeyVersion> historyPrefix(String prefix) {
    return historyPrefix(prefix, HistoryOptions.defaults());
  }

  /** Like {@link #historyPrefix(String)}, with options. */
  public Stream<KeyVersion> historyPrefix(String prefix, HistoryOptions options) {
    return VersionCursor.ofPrefix(prefix, options).stream(this);
  }

  /** Reads one version of a key. The result is empty if the history does not have it. */
  public Optional<KeyVersion> getVersion(String key, long version) {
    return execute(HistoryCalls.getVersion(key, version, transport.json()));
  }

  /**
   * Reads a key as it was at a past time. The result is empty if the key did not exist. The entry's
   * TTL is the full lifetime that the key had then, and not the time that was left.
   */
  public Optional<Entry> getAt(String key, Instant time) {
    return execute(HistoryCalls.getAt(key, time, transport.json()));
  }

  /**
   * Like {@link #getAt}, for the keys of a range, lazily and in key order. One policy must cover
   * the range's entire prefix. All reads of one time see the same state, which has each transaction
   * whole or not at all.
   */
  public Stream<Entry> rangeAt(KeyRange range, Instant time) {
    return rangeAt(range, time, RangeAtOptions.defaults());
  }

  /** Like {@link #rangeAt(KeyRange, Instant)}, with options. */
  public Stream<Entry> rangeAt(KeyRange range, Instant time, RangeAtOptions options) {
    return PastCursor.of(range, time, options).stream(this);
  }

  /**
   * Writes a past version of a key again, if the condition in the options holds. Returns the key's
   * new version, or 0 if the restored version is a removal.
   */
  public long rollback(String key, long toVersion, RollbackOptions options) {
    return execute(HistoryCalls.rollback(key, toVersion, options));
  }

  /** Plans the return of a prefix to its state at a time, and changes nothing. */
  public RollbackPlan planRollback(String prefix, Instant time) {
    return new PrefixRollback(async, () -> false).plan(prefix, time);
  }

  /**
   * Applies a plan, and returns the number of restored keys. Each page is atomic. A page that a
   * quota rejects is retried after the other pages, because they may delete keys. If a page fails,
   * the applied pages stay applied, and the exception's metadata {@code restored} counts their
   * keys. Plan again to continue.
   */
  public int applyRollback(RollbackPlan plan) {
    return applyRollback(plan, ApplyRollbackOptions.defaults());
  }

  /** Like {@link #applyRollback(RollbackPlan)}, with options. */
  public int applyRollback(RollbackPlan plan, ApplyRollbackOptions options) {
    return new PrefixRollback(async, () -> false).apply(plan, options);
  }

  /**
   * Deletes the past versions of a key, and returns their number. A deleted key loses its entire
   * history. Needs the admin permission.
   */
  public int purgeHistory(String key) {
    return execute(HistoryCalls.purge(key));
  }

  /**
   * Like {@link #purgeHistory}, for all keys under a prefix, which must not be empty. The purge is
   * not atomic, so repeat it after an error.
   */
  public long purgeHistoryPrefix(String prefix) {
    return new PrefixPurge(async, () -> false).purge(prefix);
  }

  /** Like {@link #purgeHistoryPrefix}, for every key. */
  public long purgeAllHistory() {
    return new PrefixPurge(async, () -> false).purgeAll();
  }

  /** Returns storage and operation statistics. */
  public StatsResponse stats() {
    return execute(calls.stats());
  }

  /** Returns the current endpoint's view of the nodes, shards and leaders. */
  public GetRingResponse ring() {
    return execute(calls.ring());
  }

  /**
   * Runs a function in an optimistic transaction, and returns the function's result.
   *
   * <p>The function runs again whenever another writer has changed a key that it read, so it must
   * have no other side effects. If the function throws, nothing is written. One timeout covers all
   * runs.
   *
   * @throws VersionMismatchException if conflicts persist until the timeout
   * @throws IllegalStateException if the function returns while another thread is in a call of the
   *     transaction, or leaves all its work to an unfinished future; nothing is written
   */
  public <T> T transact(Function<Transaction, T> function) {
    return Transaction.run(transport, timeout, null, function, () -> false);
  }

  /** Like {@link #transact}, for a function without a result. */
  public void transactWithoutResult(Consumer<Transaction> function) {
    transact(transaction -> {
      function.accept(transaction);
      return null;
    });
  }

  /**
   * Returns the entries of a range in one state of the store, as an export needs. The client's
   * timeout applies to each page.
   *
   * <p>A result of more than one page is read from a snapshot, which the scan renews while entries
   * are consumed. If the snapshot is lost, for example after a minute without a request, the stream
   * throws a {@link KvException} with the reason {@code SNAPSHOT_GONE}. Use {@link
   * #range(KeyRange)} if the read must continue in a newer state.
   */
  public Stream<Entry> scan(KeyRange range) {
    return scan(range, RangeOptions.defaults());
  }

  /**
   * Like {@link #scan(KeyRange)}, with options other than a page size. Snapshot consistency takes a
   * snapshot even for one page. With stale or lease consistency, each page has its own state.
   */
  public Stream<Entry> scan(KeyRange range, RangeOptions options) {
    return new Scan(async, range, options, null).stream();
  }

  /** Like {@link #scan(KeyRange, RangeOptions)}, with one timeout for the whole scan. */
  public Stream<Entry> scan(KeyRange range, RangeOptions options, Duration total) {
    return new Scan(async, range, options, Checks.timeout(total)).stream();
  }

  /**
   * Watches keys. Returns once the watch is established, so no later write is missed. Only {@link
   * #withTimeout} limits that wait, and an established watch has no deadline.
   */
  public Watch<Change> watch(WatchOptions options) {
    Threads.checkMayBlock();
    return Watch.open(async, options, changes -> changes).await();
  }

  /**
   * Passes changes to a listener. Returns once the watch is established, so no later write is
   * missed. Only {@link #withTimeout} limits that wait, and an established watch has no deadline.
   */
  public Subscription watch(WatchOptions options, Consumer<? super Change> listener) {
    Threads.checkMayBlock();
    return Subscription.open(async, options, listener).await();
  }

  /**
   * Keeps an in-memory copy of the keys under a prefix. Returns once the keys are loaded, within
   * the client's timeout.
   */
  public PrefixCache<Entry> cache(String prefix) {
    return cache(prefix, CacheOptions.defaults());
  }

  /** Like {@link #cache(String)}, with options. */
  public PrefixCache<Entry> cache(String prefix, CacheOptions options) {
    Threads.checkMayBlock();
    return PrefixCache.open(transport, timeout, prefix, options, Entry.class).await();
  }

  /** Like {@link #cache(String)}, for typed documents. Each key keeps its last valid value. */
  public <T> PrefixCache<T> cache(String prefix, Class<T> type) {
    return cache(prefix, type, CacheOptions.defaults());
  }

  /** Like {@link #cache(String, Class)}, with options. */
  public <T> PrefixCache<T> cache(String prefix, Class<T> type, CacheOptions options) {
    Threads.checkMayBlock();
    return PrefixCache.open(transport, timeout, prefix, options, type).await();
  }

  /**
   * Grants a lease and keeps it alive until the handle is closed. The TTL is rounded up to whole
   * seconds.
   */
  public Lease lease(Duration ttl) {
    Threads.checkMayBlock();
    return Lease.open(transport, timeout, ttl).await();
  }

  /** Grants a lease that the caller must renew, and returns its id. */
  public long grantLease(Duration ttl) {
    return execute(LeaseCalls.grant(ttl, null));
  }

  /** Like {@link #grantLease(Duration)}, with the caller's idempotency key. */
  public long grantLease(Duration ttl, String requestId) {
    return execute(LeaseCalls.grant(ttl, requestId));
  }

  /** Restarts the TTLs of leases, and returns the ids that have ended or never existed. */
  public List<Long> renewLeases(long... ids) {
    return execute(LeaseCalls.renew(ids));
  }

  /**
   * Ends a lease and deletes its keys. Returns false if the lease had already ended, possibly
   * through an earlier attempt of this call.
   */
  public boolean revokeLease(long id) {
    return execute(LeaseCalls.revoke(id));
  }

  /** Describes a lease. The result is empty if the lease has ended. */
  public Optional<LeaseInfo> getLease(long id) {
    return execute(LeaseCalls.get(id, false));
  }

  /** Like {@link #getLease}, but also lists the attached keys, which reads every shard. */
  public Optional<LeaseInfo> getLeaseWithKeys(long id) {
    return execute(LeaseCalls.get(id, true));
  }

  /** Lists the user's leases lazily, or all leases for an administrator. */
  public Stream<LeaseInfo> listLeases() {
    return LeaseCalls.list(transport, timeout, 0);
  }

  /** Like {@link #listLeases()}, with at most this many leases per call. */
  public Stream<LeaseInfo> listLeases(int pageSize) {
    return LeaseCalls.list(transport, timeout, (int) Checks.limit("the page size", pageSize));
  }

  /**
   * Acquires the lock whose key is {@code name}, waiting indefinitely, even through an outage. An
   * interrupt ends the wait. Locks are not reentrant, and waiters are not served in order.
   */
  public KvLock lock(String name) {
    return lock(name, LockOptions.defaults());
  }

  /** Like {@link #lock(String)}, with options. */
  public KvLock lock(String name, LockOptions options) {
    Threads.checkMayBlock();
    return LockAcquisition.lock(transport, timeout, name, options).await();
  }

  /** Acquires a lock if it is free. The result is empty if the lock is held. */
  public Optional<KvLock> tryLock(String name) {
    return tryLock(name, LockOptions.defaults());
  }

  /**
   * Like {@link #tryLock(String)}, with options. Even with a timeout, it does not wait for a
   * holder.
   */
  public Optional<KvLock> tryLock(String name, LockOptions options) {
    Threads.checkMayBlock();
    return LockAcquisition.tryLock(transport, timeout, name, options).await();
  }

  /** Returns the election whose key is {@code name}, without making a call. */
  public Election election(String name) {
    return new Election(this, name);
  }

  /**
   * Adds a value to a queue as a job, and returns the job's id. To enqueue atomically with other
   * writes, use {@link Op#enqueue} or {@link Transaction#enqueue}.
   */
  public String enqueue(String queue, Object value) {
    return enqueue(queue, value, EnqueueOptions.defaults());
  }

  /** Like {@link #enqueue(String, Object)}, with options. */
  public String enqueue(String queue, Object value, EnqueueOptions options) {
    return execute(QueueCalls.enqueue(queue, value, options, transport.json()));
  }

  /**
   * Claims the oldest due job. The result is empty if no job becomes due during the wait, which is
   * added to the client's timeout. The caller must renew the claim, and finish or fail the job.
   */
  public List<Job> claimJobs(String queue) {
    return claimJobs(queue, ClaimOptions.defaults());
  }

  /** Like {@link #claimJobs(String)}, with options. */
  public List<Job> claimJobs(String queue, ClaimOptions options) {
    return execute(QueueCalls.claimJobs(queue, options, transport.json()));
  }

  /** Extends up to 100 claims to 30 seconds from now, and returns the claims that have ended. */
  public List<String> renewClaims(Collection<String> claims) {
    return execute(QueueCalls.renew(claims, null));
  }

  /** Like {@link #renewClaims(Collection)}, with another TTL. */
  public List<String> renewClaims(Collection<String> claims, Duration ttl) {
    return execute(QueueCalls.renew(claims, ttl));
  }

  /**
   * Ends a claim without finishing its job, and returns whether the job has become a dead letter.
   * Otherwise the job returns after its backoff.
   *
   * @throws ClaimLostException if the claim has ended, possibly through an earlier attempt of this
   *     call
   */
  public boolean failJob(String claim, String error) {
    return execute(QueueCalls.fail(claim, error, /* permanent= */ false));
  }

  /** Like {@link #failJob}, but the job becomes a dead letter even if it has deliveries left. */
  public boolean failJobPermanently(String claim, String error) {
    return execute(QueueCalls.fail(claim, error, /* permanent= */ true));
  }

  /**
   * Enqueues all dead letters of a queue again, and returns their number. The call is not atomic,
   * and the number omits jobs that a failed attempt enqueued.
   */
  public long retryDeadJobs(String queue) {
    return sum(token -> QueueCalls.retryDead(queue, List.of(), token));
  }

  /** Like {@link #retryDeadJobs(String)}, for the jobs with these ids. No ids select no job. */
  public long retryDeadJobs(String queue, Collection<String> ids) {
    List<String> copy = List.copyOf(ids);
    return copy.isEmpty() ? 0 : sum(token -> QueueCalls.retryDead(queue, copy, token));
  }

  /** Counts the jobs of a queue. All counts are 0 for a queue that does not exist. */
  public QueueInfo getQueue(String queue) {
    return execute(QueueCalls.get(queue));
  }

  /** Lists the queues that have jobs or dead letters lazily. */
  public Stream<QueueInfo> listQueues() {
    return QueueCalls.list("").stream(this);
  }

  /**
   * Creates a feed, which starts with the next change. Returns false if the feed already existed,
   * but a different definition with the same name is an error. Needs the admin permission.
   */
  public boolean createFeed(String name, FeedOptions options) {
    return execute(FeedCalls.create(name, options));
  }

  /**
   * Deletes a feed with its unacknowledged changes, and returns whether the feed existed. Needs the
   * admin permission.
   */
  public boolean deleteFeed(String name) {
    return execute(FeedCalls.delete(name));
  }

  /** Lists the feeds that the user may consume, in name order, with their lag. */
  public List<FeedInfo> listFeeds() {
    return execute(FeedCalls.list());
  }

  /**
   * Takes a feed for a lease, and returns the batch after the last acknowledged one. Waits up to 30
   * seconds for the feed and for a change, in addition to the client's timeout.
   */
  public FeedBatch readFeed(String name, long lease) {
    return execute(FeedCalls.read(name, lease, null, transport.json()));
  }

  /** Like {@link #readFeed(String, long)}, with a wait that is rounded up to whole seconds. */
  public FeedBatch readFeed(String name, long lease, Duration wait) {
    return execute(FeedCalls.read(name, lease, wait, transport.json()));
  }

  /**
   * Moves a feed past the batch with this token.
   *
   * @throws ClaimLostException unless the lease holds the feed
   */
  public void acknowledgeFeed(String name, long lease, String token) {
    execute(FeedCalls.acknowledge(name, lease, token));
  }

  /**
   * Starts a worker, which passes the jobs of a queue to a handler on a background thread until it
   * is closed. To apply a job's writes exactly once, commit them with {@link Transaction#finish} or
   * {@link Op#finish(Job)} through this client. Otherwise the worker finishes the job when the
   * handler returns.
   */
  public Worker work(String queue, JobHandler handler) {
    return work(queue, WorkOptions.defaults(), handler);
  }

  /** Like {@link #work(String, JobHandler)}, with options. */
  public Worker work(String queue, WorkOptions options, JobHandler handler) {
    return Worker.start(async, queue, options, HandlerCall.blocking(handler::handle));
  }

  /**
   * Starts a consumer, which passes the batches of a feed to a handler on a background thread until
   * it is closed. Its lease has the {@linkplain LockOptions#defaults default TTL of a lock}.
   */
  public FeedConsumer consume(String feed, FeedHandler handler) {
    return consume(feed, null, handler);
  }

  /**
   * Like {@link #consume(String, FeedHandler)}, with the time for which a crashed consumer holds
   * the feed.
   */
  public FeedConsumer consume(String feed, Duration ttl, FeedHandler handler) {
    return FeedConsumer.start(async, feed, ttl, HandlerCall.blocking(handler::handle));
  }

  /** Opens a stream for pipelined operations, with at most 512 in flight. */
  public KvSession session() {
    return session(KvSession.DEFAULT_WINDOW);
  }

  /** Like {@link #session()}, with at most {@code window} operations in flight. */
  public KvSession session(int window) {
    Threads.checkMayBlock();
    return KvSession.open(transport, timeout, window).await();
  }

  /** Closes all connections, and fails the calls in flight. Closing twice is harmless. */
  @Override
  public void close() {
    transport.close();
  }

  @Override
  public String toString() {
    return "KvClient" + transport.endpoints();
  }

  <T> T execute(Call<?, ?, T> call) {
    return transport.execute(call, timeout);
  }
}
