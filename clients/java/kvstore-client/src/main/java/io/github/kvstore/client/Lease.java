package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/**
 * A thread-safe handle that keeps a lease alive in the background.
 *
 * <p>The lease is lost when it is not renewed within its TTL, when the server reports that it has
 * ended, or when the handle or its client is closed. Loss is final. Renewals do not use the
 * client's executor, so blocked callbacks cannot delay them.
 */
public final class Lease implements AutoCloseable {
  /** How long to try to revoke a lease that the application never received. */
  private static final Duration ABANDON_TIMEOUT = Duration.ofSeconds(1);

  private static final long MAX_RENEWAL_NANOS = TimeUnit.SECONDS.toNanos(5);
  private static final long RETRY_NANOS = TimeUnit.MILLISECONDS.toNanos(50);

  final Transport transport;
  final Duration timeout;

  /** Completes with the cause of the loss, on any thread. */
  final CompletableFuture<KvException> loss = new CompletableFuture<>();

  private final CloseOnce closing = new CloseOnce();
  private final long id;
  private final long ttlNanos;
  private long deadline; // guarded by this
  private long lastSent; // guarded by this
  private boolean renewing; // guarded by this
  private boolean earlyRenewalDue; // guarded by this
  private volatile Throwable renewalError;
  private volatile Future<?> timer;

  private Lease(Transport transport, Duration timeout, long id, long ttlNanos, long sent) {
    this.transport = transport;
    this.timeout = timeout;
    this.id = id;
    this.ttlNanos = ttlNanos;
    this.deadline = sent + ttlNanos;
    this.lastSent = sent;
  }

  static PendingResource<Lease> open(Transport transport, Duration timeout, Duration ttl) {
    Duration rounded = LeaseCalls.seconds(Checks.ttlSeconds(ttl));
    return open(transport, timeout, CompletableFuture.completedFuture(rounded));
  }

  /** Grants the lease once its TTL, in whole seconds, is known. The timeout includes that wait. */
  static PendingResource<Lease> open(
      Transport transport, Duration timeout, CompletableFuture<Duration> ttlSource) {
    long until = System.nanoTime() + timeout.toNanos();
    CompletableFuture<Lease> granted =
        ttlSource.thenCompose(ttl -> {
          var grant = LeaseCalls.grant(ttl, null);
          long sent = System.nanoTime();
          return transport
              .invoke(grant, Duration.ofNanos(Math.max(1, until - sent)))
              .thenApply(response ->
                  new Lease(transport, timeout, response.getId(), ttl.toNanos(), sent).start(sent));
        });
    CompletableFuture<Lease> result = granted.copy();
    return new PendingResource<>(
        result,
        () -> {
          result.cancel(false);
          granted.thenCompose(Lease::abandon);
        });
  }

  /** Returns the lease's id, for {@link PutOptions#lease}. */
  public long id() {
    return id;
  }

  /**
   * Returns whether the lease is lost. This reads the clock, so a paused process detects the loss
   * as soon as it resumes.
   */
  public boolean isLost() {
    if (!loss.isDone() && nanosLeft() <= 0) {
      KvException error =
          ended(
              "was not renewed within its TTL of "
                  + TimeUnit.NANOSECONDS.toSeconds(ttlNanos)
                  + " s");
      error.initCause(renewalError);
      loss.complete(error);
    }
    return loss.isDone();
  }

  /**
   * Returns the time for which the lease cannot expire, or zero if it is lost. A revocation ends
   * the lease earlier.
   */
  public Duration remaining() {
    return isLost() ? Duration.ZERO : Duration.ofNanos(Math.max(0, nanosLeft()));
  }

  /**
   * Returns a new future that completes when the lease is lost, with a {@link
   * LeaseNotFoundException} or a {@link ClientClosedException} as its value. To poll, use {@link
   * #isLost}.
   */
  public CompletableFuture<KvException> lost() {
    return isLost() ? loss.copy() : loss.thenApplyAsync(cause -> cause, transport.executor());
  }

  /**
   * Stops the renewals and revokes the lease, which deletes its keys. This also works on an
   * interrupted thread. If it throws, the lease expires on its own. Closing twice is harmless.
   */
  @Override
  public void close() {
    Futures.awaitUninterruptibly(revoke(timeout));
  }

  /** Like {@link #close}, without blocking. */
  public CompletableFuture<Void> closeAsync() {
    return Futures.on(transport.executor(), revoke(timeout));
  }

  /**
   * Checks promptly whether the lease has ended. Requests are coalesced. A renewal in flight is
   * followed by another, because its response may predate the revocation.
   */
  synchronized void renewEarly() {
    earlyRenewalDue = true;
    if (!renewing) {
      renewAt(lastSent + RETRY_NANOS);
    }
  }

  void stopRenewals() {
    loss.complete(Errors.closed("the lease"));
  }

  CompletableFuture<Void> abandon() {
    return revoke(ABANDON_TIMEOUT);
  }

  CompletableFuture<Void> revoke(Duration limit) {
    stopRenewals();
    return closing.run(() -> transport.invoke(LeaseCalls.revoke(id), limit));
  }

  private Lease start(long sent) {
    loss.thenRun(transport.onClose(() -> loss.complete(Errors.closed("the client"))));
    renewAt(sent + ttlNanos / 3);
    loss.thenRun(() -> timer.cancel(false));
    return this;
  }

  /** Neither the delay nor the renewal outlasts the deadline, so a loss is signalled on time. */
  private synchronized void renewAt(long due) {
    renewing = false;
    if (timer != null) {
      timer.cancel(false);
    }

    long delay = (earlyRenewalDue ? lastSent + RETRY_NANOS : due) - System.nanoTime();
    timer = transport.schedule(this::renew, Math.min(delay, nanosLeft()));
  }

  /** Returns false if a renewal is in flight, which happens if a timer was cancelled too late. */
  private synchronized boolean beginRenewal(long sent) {
    if (renewing) {
      return false;
    }

    renewing = true;
    earlyRenewalDue = false;
    lastSent = sent;
    return true;
  }

  private void renew() {
    long sent = System.nanoTime();
    // The short timeout leaves time to try other endpoints.
    long nanos = Math.min(Math.min(ttlNanos / 6, MAX_RENEWAL_NANOS), nanosLeft());
    if (isLost() || !beginRenewal(sent)) {
      return;
    }
    transport
        .invoke(LeaseCalls.renew(id), Duration.ofNanos(nanos))
        .whenComplete((response, error) -> {
          renewalError = error;
          if (error != null) {
            renewAt(System.nanoTime() + RETRY_NANOS);
            if (error instanceof DeadlineExceededException) {
              // Otherwise, each retry could time out in the next endpoint's handshake.
              transport.connectToEndpoints();
            }
          } else if (response.getEndedCount() > 0) {
            loss.complete(ended("has expired or was revoked"));
          } else if (!isLost()) {
            extend(sent);
            renewAt(sent + ttlNanos / 3);
          }
        });
  }

  private synchronized long nanosLeft() {
    return deadline - System.nanoTime();
  }

  private synchronized void extend(long sent) {
    if (nanosLeft() > 0) {
      deadline = sent + ttlNanos;
    }
  }

  private KvException ended(String how) {
    return new LeaseNotFoundException(
        Code.NOT_FOUND, "LEASE_NOT_FOUND", "lease " + id + " " + how, Map.of());
  }
}
