package io.github.kvstore.client;

import java.time.Duration;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;

/**
 * The consumer loop of a feed; see {@link KvClient#consume(String, FeedHandler)}.
 *
 * <p>The consumer holds the feed with a lease, passes one batch at a time to the handler, and
 * acknowledges the batch if the handler succeeds. Other consumers of the feed wait as standbys. If
 * the lease is lost, the consumer cancels the handler and starts again with a new lease. An error
 * of the handler ends the consumer. The lease is revoked however the consumer ends.
 */
public final class FeedConsumer extends BackgroundLoop {
  private final String feed;
  private final Duration ttl; // null for the default of a lock
  private final HandlerCall.Starter<FeedBatch> handler;

  private FeedConsumer(
      AsyncKvClient client, String feed, Duration ttl, HandlerCall.Starter<FeedBatch> handler) {
    super(client, "the consumer of the feed \"" + feed + "\"");
    this.feed = FeedCalls.name(feed);
    this.ttl = ttl == null ? null : LeaseCalls.seconds(Checks.ttlSeconds(ttl));
    this.handler = handler;
  }

  static FeedConsumer start(
      AsyncKvClient client, String feed, Duration ttl, HandlerCall.Starter<FeedBatch> handler) {
    var consumer = new FeedConsumer(client, feed, ttl, handler);
    consumer.start();
    return consumer;
  }

  @Override
  void run() {
    while (!stop.isDone()) {
      Lease lease = null;
      try {
        lease = retry(this::grant, stop);
        follow(lease);
      } catch (CancellationException | LeaseNotFoundException | ClaimLostException e) {
        if (!stop.isDone()) {
          warn(
              "lost its lease, and starts again",
              lease != null && lease.isLost() ? lease.loss.join() : e);
          backOff(0, null, stop);
        }
      } finally {
        if (lease != null) {
          // If the revocation fails, the lease expires.
          lease.revoke(timeout).exceptionally(_ -> null).join();
        }
      }
    }
  }

  private Lease grant() {
    CompletableFuture<Duration> ttlSource =
        ttl == null
            ? transport.learnLockTtl(timeout).thenApply(_ -> transport.defaultLockTtl().get())
            : CompletableFuture.completedFuture(ttl);
    PendingResource<Lease> pending = Lease.open(transport, timeout, ttlSource);
    try {
      return await(pending.future(), stop);
    } catch (CancellationException e) {
      pending.abandon().run();
      throw e;
    }
  }

  private void follow(Lease lease) {
    var read = FeedCalls.read(feed, lease.id(), POLL_TIME, transport.json());
    while (!stop.isDone()) {
      FeedBatch batch = retry(() -> call(read, stop, lease.loss), stop, lease.loss);
      if (!batch.token().isEmpty()) {
        handle(batch, lease);
        // A stop does not end these retries, but an outage ends them by expiring the lease.
        var acknowledge = FeedCalls.acknowledge(feed, lease.id(), batch.token());
        retry(() -> call(acknowledge, lease.loss), lease.loss);
      }
    }
  }

  /**
   * Returns if the handler succeeds, and throws {@link CancellationException} if the lease is lost.
   */
  private void handle(FeedBatch batch, Lease lease) {
    if (lease.isLost()) {
      throw new CancellationException();
    }

    var call = new HandlerCall(this);
    handler.start(batch, call);
    awaitAny(call.outcome, lease.loss);
    if (!call.outcome.isDone()) {
      call.cancel();
      call.outcome.join();
      throw new CancellationException();
    }

    Throwable error = call.outcome.join();
    if (error != null) {
      // The wrapper keeps an error about one of the handler's own leases from causing a restart.
      throw new CompletionException(error);
    }
  }
}
