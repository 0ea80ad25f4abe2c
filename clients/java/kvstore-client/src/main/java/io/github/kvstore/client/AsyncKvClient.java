package io.github.kvstore.client;

import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.StatsResponse;
import java.time.Duration;
import java.time.Instant;
import java.util.Collection;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.BinaryOperator;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * The asynchronous API of a {@link KvClient}.
 *
 * <p>Futures complete on the client's {@linkplain KvClientBuilder#executor executor} and never on a
 * network thread, so callbacks may block. Cancelling a future cancels its call, although a
 * cancelled write may still be applied. Concurrent calls are not ordered.
 */
public final class AsyncKvClient extends AsyncKvCommands {
  final Transport transport;
  final Duration timeout;

  /** The argument of {@link #withTimeout}, or null if the builder's timeout applies. */
  final Duration timeoutOverride;

  AsyncKvClient(Transport transport, Duration timeoutOverride) {
    super(transport.calls());
    this.transport = transport;
    this.timeout = timeoutOverride == null ? transport.timeout() : timeoutOverride;
    this.timeoutOverride = timeoutOverride;
  }

  /** Returns a view of this client with another timeout. */
  public AsyncKvClient withTimeout(Duration timeout) {
    return new AsyncKvClient(transport, Checks.timeout(timeout));
  }

  /** Reads the first page of a range. */
  public CompletableFuture<Page<Entry>> range(KeyRange range) {
    return range(range, RangeOptions.defaults());
  }

  /** Like {@link #range(KeyRange)}, with options. */
  public CompletableFuture<Page<Entry>> range(KeyRange range, RangeOptions options) {
    return submit(() -> ScanCursor.of(range, options, transport.json()).page(this));
  }

  /**
   * Reads the first page of one folder level; see {@link KvClient#listFolder(KeyRange, String)}.
   */
  public CompletableFuture<Page<FolderItem>> listFolder(KeyRange range, String delimiter) {
    return listFolder(range, delimiter, RangeOptions.defaults());
  }

  /** Like {@link #listFolder(KeyRange, String)}, with options. */
  public CompletableFuture<Page<FolderItem>> listFolder(
      KeyRange range, String delimiter, RangeOptions options) {
    return submit(() -> RangeQuery.folder(range, delimiter, options, transport.json()).page(this));
  }

  /** Counts the keys in a range. A large range takes several calls, each with its own timeout. */
  public CompletableFuture<Long> count(KeyRange range) {
    return count(range, CountOptions.defaults());
  }

  /** Like {@link #count(KeyRange)}, with options. */
  public CompletableFuture<Long> count(KeyRange range, CountOptions options) {
    return sum(token -> calls.count(range, options, token));
  }

  private CompletableFuture<Long> sum(Function<String, Call<?, ?, PartialResult<Long>>> pageAt) {
    return reduce(pageAt, 0L, Long::sum);
  }

  private <T> CompletableFuture<T> reduce(
      Function<String, Call<?, ?, PartialResult<T>>> pageAt, T initial, BinaryOperator<T> merge) {
    var result = new CompletableFuture<T>();
    reduceFrom(pageAt, "", initial, merge, result);
    return result;
  }

  private <T> void reduceFrom(
      Function<String, Call<?, ?, PartialResult<T>>> pageAt,
      String token,
      T total,
      BinaryOperator<T> merge,
      CompletableFuture<T> result) {
    this.<PartialResult<T>>submit(() -> pageAt.apply(token))
        .whenComplete((page, error) -> {
          if (error != null) {
            result.completeExceptionally(error);
          } else if (page.nextPageToken().isEmpty()) {
            result.complete(merge.apply(total, page.value()));
          } else if (!result.isDone()) {
            reduceFrom(
                pageAt, page.nextPageToken(), merge.apply(total, page.value()), merge, result);
          }
        });
  }

  /** Reads the first page of {@link KvClient#query}. */
  public CompletableFuture<Page<Entry>> query(KeyRange range, QueryOptions options) {
    return submit(() -> QueryCursor.of(range, options, transport.json()).page(this));
  }

  /** Reads the page with this token; see {@link KvClient#queryPage}. */
  public CompletableFuture<QueryPage> queryPage(
      KeyRange range, QueryOptions options, String pageToken) {
    return submit(() -> QueryCursor.of(range, options, transport.json()).pageAt(pageToken));
  }

  /** Counts the entries of a query; see {@link KvClient#queryCount}. */
  public CompletableFuture<Long> queryCount(KeyRange range, QueryOptions options) {
    return sum(token -> QueryCursor.of(range, options, transport.json()).count(token));
  }

  /** Counts and totals the selected documents; see {@link KvClient#aggregate}. */
  public CompletableFuture<List<AggregateGroup>> aggregate(
      KeyRange range, AggregateOptions options) {
    return reduce(
        token -> options.page(range, token, transport.json()), List.of(), (earlier, last) -> last);
  }

  /** Reads the first page of a query, and returns how the page was read. */
  public CompletableFuture<QueryPlan> explain(KeyRange range, QueryOptions options) {
    return submit(() -> QueryCursor.of(range, options, transport.json()).explain());
  }

  /**
   * Creates a secondary index; see {@link KvClient#createIndex}. Cancelling the future ends the
   * wait, but not the build.
   */
  public CompletableFuture<IndexInfo> createIndex(String name, IndexOptions options) {
    return BackgroundBuild.ofIndex(this, name, options).start();
  }

  /** Lists the indexes that the user can query, in name order. */
  public CompletableFuture<List<IndexInfo>> listIndexes() {
    return submit(() -> IndexCalls.list());
  }

  /** Drops an index; see {@link KvClient#dropIndex}. */
  public CompletableFuture<Boolean> dropIndex(String name) {
    return submit(() -> IndexCalls.drop(name));
  }

  /**
   * Runs a conditional transaction. A failed condition is reported in the result, and is not an
   * error.
   */
  public CompletableFuture<TxnResult> txn(Txn txn) {
    return submit(() -> calls.txn(txn));
  }

  /**
   * Deletes the keys in a range, and returns their number. The call is not atomic, and the number
   * omits keys that a failed attempt deleted. Deleting every key requires {@link KeyRange#all}.
   */
  public CompletableFuture<Long> deleteRange(KeyRange range) {
    return submit(() -> calls.deleteRange(range, null));
  }

  /** Like {@link #deleteRange(KeyRange)}, with a {@linkplain PutOptions#withComment comment}. */
  public CompletableFuture<Long> deleteRange(KeyRange range, String comment) {
    return submit(() -> calls.deleteRange(range, Checks.comment(comment)));
  }

  /** Creates or changes a history policy; see {@link KvClient#enableHistory}. */
  public CompletableFuture<HistoryPolicy> enableHistory(String prefix, HistoryLimits limits) {
    return BackgroundBuild.ofHistory(this, prefix, () -> HistoryCalls.enable(prefix, limits))
        .start();
  }

  /** Like {@link #enableHistory}, for a pattern; see {@link KvClient#enableHistoryPattern}. */
  public CompletableFuture<HistoryPolicy> enableHistoryPattern(
      String pattern, HistoryLimits limits) {
    return enableHistoryPattern(pattern, "/", limits);
  }

  /**
   * Like {@link #enableHistoryPattern(String, HistoryLimits)}, with the character that ends a
   * segment.
   */
  public CompletableFuture<HistoryPolicy> enableHistoryPattern(
      String pattern, String delimiter, HistoryLimits limits) {
    return BackgroundBuild.ofHistory(
            this, pattern, () -> HistoryCalls.enablePattern(pattern, delimiter, limits))
        .start();
  }

  /** Removes a policy and its history; see {@link KvClient#disableHistory}. */
  public CompletableFuture<Boolean> disableHistory(String prefix) {
    return submit(() -> HistoryCalls.disable(prefix));
  }

  /** Like {@link #disableHistory}, for the policy of a pattern. */
  public CompletableFuture<Boolean> disableHistoryPattern(String pattern) {
    return submit(() -> HistoryCalls.disablePattern(pattern));
  }

  /** Lists the policies that cover keys which the user may read, in prefix order. */
  public CompletableFuture<List<HistoryPolicy>> historyPolicies() {
    return submit(() -> HistoryCalls.policies());
  }

  /** Reads the first page of the versions of a key, newest first. */
  public CompletableFuture<Page<KeyVersion>> history(String key) {
    return history(key, HistoryOptions.defaults());
  }

  /** Like {@link #history(String)}, with options. */
  public CompletableFuture<Page<KeyVersion>> history(String key, HistoryOptions options) {
    return submit(() -> VersionCursor.ofKey(key, options).page(this));
  }

  /** Like {@link #history(String)}, for all keys under a prefix, in key order. */
  public CompletableFuture<Page<KeyVersion>> historyPrefix(String prefix) {
    return historyPrefix(prefix, HistoryOptions.defaults());
  }

  /** Like {@link #historyPrefix(String)}, with options. */
  public CompletableFuture<Page<KeyVersion>> historyPrefix(String prefix, HistoryOptions options) {
    return submit(() -> VersionCursor.ofPrefix(prefix, options).page(this));
  }

  /** Reads one version of a key. The result is empty if the history does not have it. */
  public CompletableFuture<Optional<KeyVersion>> getVersion(String key, long version) {
    return submit(() -> HistoryCalls.getVersion(key, version, transport.json()));
  }

  /** Reads a key as it was at a past time; see {@link KvClient#getAt}. */
  public CompletableFuture<Optional<Entry>> getAt(String key, Instant time) {
    return submit(() -> HistoryCalls.getAt(key, time, transport.json()));
  }

  /** Reads the first page of a range at a past time; see {@link KvClient#rangeAt}. */
  public CompletableFuture<Page<Entry>> rangeAt(KeyRange range, Instant time) {
    return rangeAt(range, time, RangeAtOptions.defaults());
  }

  /** Like {@link #rangeAt(KeyRange, Instant)}, with options. */
  public CompletableFuture<Page<Entry>> rangeAt(
      KeyRange range, Instant time, RangeAtOptions options) {
    return submit(() -> PastCursor.of(range, time, options).page(this));
  }

  /** Writes a past version of a key again; see {@link KvClient#rollback}. */
  public CompletableFuture<Long> rollback(String key, long toVersion, RollbackOptions options) {
    return submit(() -> HistoryCalls.rollback(key, toVersion, options));
  }

  /** Runs {@link KvClient#planRollback} on the client's executor. */
  public CompletableFuture<RollbackPlan> planRollback(String prefix, Instant time) {
    var result = new CompletableFuture<RollbackPlan>();
    var rollback = new PrefixRollback(this, result::isDone);
    return result.completeAsync(() -> rollback.plan(prefix, time), transport.executor());
  }

  /**
   * Runs {@link KvClient#applyRollback(RollbackPlan)} on the client's executor. Cancelling the
   * future skips the remaining pages.
   */
  public CompletableFuture<Integer> applyRollback(RollbackPlan plan) {
    return applyRollback(plan, ApplyRollbackOptions.defaults());
  }

  /** Like {@link #applyRollback(RollbackPlan)}, with options. */
  public CompletableFuture<Integer> applyRollback(RollbackPlan plan, ApplyRollbackOptions options) {
    var result = new CompletableFuture<Integer>();
    var rollback = new PrefixRollback(this, result::isDone);
    return result.completeAsync(() -> rollback.apply(plan, options), transport.executor());
  }

  /** Deletes a key's past versions; see {@link KvClient#purgeHistory}. */
  public CompletableFuture<Integer> purgeHistory(String key) {
    return submit(() -> HistoryCalls.purge(key));
  }

  /**
   * Runs {@link KvClient#purgeHistoryPrefix} on the client's executor. Cancelling the future skips
   * the remaining pages.
   */
  public CompletableFuture<Long> purgeHistoryPrefix(String prefix) {
    var result = new CompletableFuture<Long>();
    var purge = new PrefixPurge(this, result::isDone);
    return result.completeAsync(() -> purge.purge(prefix), transport.executor());
  }

  /** Like {@link #purgeHistoryPrefix}, for every key. */
  public CompletableFuture<Long> purgeAllHistory() {
    var result = new CompletableFuture<Long>();
    return result.completeAsync(
        new PrefixPurge(this, result::isDone)::purgeAll, transport.executor());
  }

  /** Returns storage and operation statistics. */
  public CompletableFuture<StatsResponse> stats() {
    return submit(() -> calls.stats());
  }

  /** Returns the current endpoint's view of the nodes, shards and leaders. */
  public CompletableFuture<GetRingResponse> ring() {
    return submit(() -> calls.ring());
  }

  /** Runs {@link KvClient#transact} on the client's executor, where the function's reads block. */
  public <T> CompletableFuture<T> transact(Function<Transaction, T> function) {
    var result = new CompletableFuture<T>();
    return result.completeAsync(
        () -> Transaction.run(transport, timeout, null, function, result::isDone),
        transport.executor());
  }

  /**
   * Passes the entries of {@link KvClient#scan(KeyRange)} to an action, on one thread of the
   * client's executor. Cancelling the future or timing it out ends the scan.
   */
  public CompletableFuture<Void> scan(KeyRange range, Consumer<? super Entry> action) {
    return scan(range, RangeOptions.defaults(), action);
  }

  /** Like {@link #scan(KeyRange, Consumer)}, with options other than a page size. */
  public CompletableFuture<Void> scan(
      KeyRange range, RangeOptions options, Consumer<? super Entry> action) {
    return PendingResource.submit(
        transport, () -> new Scan(this, range, options, null).forEach(action));
  }

  /**
   * Passes changes to a listener. Completes once the watch is established, so no later write is
   * missed. Only {@link #withTimeout} limits that wait, and an established watch has no deadline.
   */
  public CompletableFuture<Subscription> watch(
      WatchOptions options, Consumer<? super Change> listener) {
    return PendingResource.submit(transport, () -> Subscription.open(this, options, listener));
  }

  /**
   * Keeps an in-memory copy of the keys under a prefix. Completes once the keys are loaded, within
   * the client's timeout.
   */
  public CompletableFuture<PrefixCache<Entry>> cache(String prefix) {
    return cache(prefix, CacheOptions.defaults());
  }

  /** Like {@link #cache(String)}, with options. */
  public CompletableFuture<PrefixCache<Entry>> cache(String prefix, CacheOptions options) {
    return PendingResource.submit(
        transport, () -> PrefixCache.open(transport, timeout, prefix, options, Entry.class));
  }

  /** Like {@link #cache(String)}, for typed documents. Each key keeps its last valid value. */
  public <T> CompletableFuture<PrefixCache<T>> cache(String prefix, Class<T> type) {
    return cache(prefix, type, CacheOptions.defaults());
  }

  /** Like {@link #cache(String, Class)}, with options. */
  public <T> CompletableFuture<PrefixCache<T>> cache(
      String prefix, Class<T> type, CacheOptions options) {
    return PendingResource.submit(
        transport, () -> PrefixCache.open(transport, timeout, prefix, options, type));
  }

  /**
   * Grants a lease and keeps it alive until the handle is closed. The TTL is rounded up to whole
   * seconds.
   */
  public CompletableFuture<Lease> lease(Duration ttl) {
    return PendingResource.submit(transport, () -> Lease.open(transport, timeout, ttl));
  }

  /**
   * Passes the results of {@link KvClient#listLeases()} to an action, on one thread of the client's
   * executor.
   */
  public CompletableFuture<Void> listLeases(Consumer<? super LeaseInfo> action) {
    return LeaseCalls.forEach(transport, timeout, action);
  }

  /**
   * Acquires the lock whose key is {@code name}, waiting indefinitely, even through an outage.
   * Cancelling the future ends the wait. Locks are not reentrant, and waiters are not served in
   * order.
   */
  public CompletableFuture<KvLock> lock(String name) {
    return lock(name, LockOptions.defaults());
  }

  /** Like {@link #lock(String)}, with options. */
  public CompletableFuture<KvLock> lock(String name, LockOptions options) {
    return PendingResource.submit(
        transport, () -> LockAcquisition.lock(transport, timeout, name, options));
  }

  /** Acquires a lock if it is free. The result is empty if the lock is held. */
  public CompletableFuture<Optional<KvLock>> tryLock(String name) {
    return tryLock(name, LockOptions.defaults());
  }

  /**
   * Like {@link #tryLock(String)}, with options. Even with a timeout, it does not wait for a
   * holder.
   */
  public CompletableFuture<Optional<KvLock>> tryLock(String name, LockOptions options) {
    return PendingResource.submit(
        transport, () -> LockAcquisition.tryLock(transport, timeout, name, options));
  }

  /** Returns the election whose key is {@code name}, without making a call. */
  public AsyncElection election(String name) {
    return new AsyncElection(this, name);
  }

  /** Adds a value to a queue as a job, and returns the job's id. */
  public CompletableFuture<String> enqueue(String queue, Object value) {
    return enqueue(queue, value, EnqueueOptions.defaults());
  }

  /** Like {@link #enqueue(String, Object)}, with options. */
  public CompletableFuture<String> enqueue(String queue, Object value, EnqueueOptions options) {
    return submit(() -> QueueCalls.enqueue(queue, value, options, transport.json()));
  }

  /** Claims the oldest due job; see {@link KvClient#claimJobs(String)}. */
  public CompletableFuture<List<Job>> claimJobs(String queue) {
    return claimJobs(queue, ClaimOptions.defaults());
  }

  /** Like {@link #claimJobs(String)}, with options. */
  public CompletableFuture<List<Job>> claimJobs(String queue, ClaimOptions options) {
    return submit(() -> QueueCalls.claimJobs(queue, options, transport.json()));
  }

  /** Extends up to 100 claims to 30 seconds from now, and returns the claims that have ended. */
  public CompletableFuture<List<String>> renewClaims(Collection<String> claims) {
    return submit(() -> QueueCalls.renew(claims, null));
  }

  /** Like {@link #renewClaims(Collection)}, with another TTL. */
  public CompletableFuture<List<String>> renewClaims(Collection<String> claims, Duration ttl) {
    return submit(() -> QueueCalls.renew(claims, ttl));
  }

  /** Ends a claim without finishing its job; see {@link KvClient#failJob}. */
  public CompletableFuture<Boolean> failJob(String claim, String error) {
    return submit(() -> QueueCalls.fail(claim, error, /* permanent= */ false));
  }

  /** Like {@link #failJob}, but the job becomes a dead letter even if it has deliveries left. */
  public CompletableFuture<Boolean> failJobPermanently(String claim, String error) {
    return submit(() -> QueueCalls.fail(claim, error, /* permanent= */ true));
  }

  /** Enqueues all dead letters again; see {@link KvClient#retryDeadJobs(String)}. */
  public CompletableFuture<Long> retryDeadJobs(String queue) {
    return sum(token -> QueueCalls.retryDead(queue, List.of(), token));
  }

  /** Like {@link #retryDeadJobs(String)}, for the jobs with these ids. No ids select no job. */
  public CompletableFuture<Long> retryDeadJobs(String queue, Collection<String> ids) {
    List<String> copy = List.copyOf(ids);
    return copy.isEmpty()
        ? CompletableFuture.completedFuture(0L)
        : sum(token -> QueueCalls.retryDead(queue, copy, token));
  }

  /** Counts the jobs of a queue. All counts are 0 for a queue that does not exist. */
  public CompletableFuture<QueueInfo> getQueue(String queue) {
    return submit(() -> QueueCalls.get(queue));
  }

  /** Reads the first page of the queues that have jobs or dead letters. */
  public CompletableFuture<Page<QueueInfo>> listQueues() {
    return submit(() -> QueueCalls.list("").page(this));
  }

  /** Creates a feed; see {@link KvClient#createFeed}. */
  public CompletableFuture<Boolean> createFeed(String name, FeedOptions options) {
    return submit(() -> FeedCalls.create(name, options));
  }

  /** Deletes a feed; see {@link KvClient#deleteFeed}. */
  public CompletableFuture<Boolean> deleteFeed(String name) {
    return submit(() -> FeedCalls.delete(name));
  }

  /** Lists the feeds that the user may consume, in name order, with their lag. */
  public CompletableFuture<List<FeedInfo>> listFeeds() {
    return submit(() -> FeedCalls.list());
  }

  /** Reads a feed's next batch; see {@link KvClient#readFeed(String, long)}. */
  public CompletableFuture<FeedBatch> readFeed(String name, long lease) {
    return submit(() -> FeedCalls.read(name, lease, null, transport.json()));
  }

  /** Like {@link #readFeed(String, long)}, with a wait that is rounded up to whole seconds. */
  public CompletableFuture<FeedBatch> readFeed(String name, long lease, Duration wait) {
    return submit(() -> FeedCalls.read(name, lease, wait, transport.json()));
  }

  /** Moves a feed past a batch; see {@link KvClient#acknowledgeFeed}. */
  public CompletableFuture<Void> acknowledgeFeed(String name, long lease, String token) {
    return submit(() -> FeedCalls.acknowledge(name, lease, token));
  }

  /**
   * Like {@link KvClient#work(String, JobHandler)}, for a handler that starts on the client's
   * executor and returns a future. If the job's claim is lost, the worker cancels that future.
   */
  public Worker work(String queue, Function<? super Job, ? extends CompletionStage<?>> handler) {
    return work(queue, WorkOptions.defaults(), handler);
  }

  /** Like {@link #work(String, Function)}, with options. */
  public Worker work(
      String queue,
      WorkOptions options,
      Function<? super Job, ? extends CompletionStage<?>> handler) {
    return Worker.start(this, queue, options, HandlerCall.async(transport.executor(), handler));
  }

  /**
   * Like {@link KvClient#consume(String, FeedHandler)}, for a handler that starts on the client's
   * executor and returns a future. If the lease is lost, the consumer cancels that future.
   */
  public FeedConsumer consume(
      String feed, Function<? super FeedBatch, ? extends CompletionStage<?>> handler) {
    return consume(feed, null, handler);
  }

  /**
   * Like {@link #consume(String, Function)}, with the time for which a crashed consumer holds the
   * feed.
   */
  public FeedConsumer consume(
      String feed,
      Duration ttl,
      Function<? super FeedBatch, ? extends CompletionStage<?>> handler) {
    return FeedConsumer.start(this, feed, ttl, HandlerCall.async(transport.executor(), handler));
  }

  /** Opens a stream for pipelined operations, with at most 512 in flight. */
  public CompletableFuture<KvSession> session() {
    return session(KvSession.DEFAULT_WINDOW);
  }

  /** Like {@link #session()}, with at most {@code window} operations in flight. */
  public CompletableFuture<KvSession> session(int window) {
    return PendingResource.submit(transport, () -> KvSession.open(transport, timeout, window));
  }

  @Override
  <T> CompletableFuture<T> submit(Supplier<Call<?, ?, T>> call) {
    try {
      return transport.submit(call.get(), timeout);
    } catch (RuntimeException e) {
      return CompletableFuture.failedFuture(e);
    }
  }
}
