package io.github.kvstore.client;

import io.github.kvstore.v1.PutResponse;
import io.grpc.SynchronizationContext;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Consumer;

/**
 * Acquires a lock without occupying a thread: grants a lease, creates the key, and watches the key
 * while it has another holder.
 *
 * <p>Every failed attempt revokes its lease, which removes the key even if a put with an unknown
 * outcome was applied. All state changes run in {@code serial}.
 */
final class LockAcquisition {

  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> abort(error));
  private final CompletableFuture<KvLock> result = new CompletableFuture<>();
  private final Transport transport;
  private final Duration timeout;
  private final String name;
  private final JsonText value;
  private final Duration ttl;
  private final boolean wait;
  private Attempt attempt; // null between attempts
  private CompletableFuture<Void> cleanup = CompletableFuture.completedFuture(null);
  private boolean everGranted; // distinguishes an outage from a wrong endpoint
  private boolean aborted;
  private int retries;

  private LockAcquisition(
      Transport transport, Duration timeout, String name, LockOptions options, boolean wait) {
    this.transport = transport;
    this.timeout = timeout;
    this.name = Checks.key(name);
    this.value = new JsonText(transport.json().encode(options.value));
    this.ttl = options.ttl;
    this.wait = wait;
  }

  static PendingResource<KvLock> lock(
      Transport transport, Duration timeout, String name, LockOptions options) {
    return new LockAcquisition(transport, timeout, name, options, true).start(options.timeout);
  }

  static PendingResource<Optional<KvLock>> tryLock(
      Transport transport, Duration timeout, String name, LockOptions options) {
    return new LockAcquisition(transport, timeout, name, options, false)
        .start(options.timeout)
        .map(Optional::ofNullable);
  }

  private PendingResource<KvLock> start(Duration limit) {
    Runnable unregister = transport.onClose(() -> abort(Errors.closed("the client")));
    result.whenComplete((lock, error) -> unregister.run());
    if (limit != null) {
      String message =
          "the lock \"%s\" was not acquired within %s ms".formatted(name, limit.toMillis());
      Future<?> timer =
          transport.schedule(() -> abort(Errors.deadlineExceeded(message)), limit.toNanos());
      result.whenComplete((lock, error) -> timer.cancel(false));
    }
    startAttempt();
    return new PendingResource<>(
        result,
        () -> {
          abort(Errors.cancelled("the acquisition was cancelled"));
          result.thenAccept(
              lock -> {
                if (lock != null) {
                  lock.lease().abandon();
                }
              });
        });
  }

  private void startAttempt() {
    serial.execute(
        () -> {
          if (!aborted) {
            attempt = new Attempt();
            attempt.after(attempt.grant.future(), attempt::granted);
          }
        });
  }

  /** Fails the acquisition after the cleanup. Has no effect once the lock is held. */
  private void abort(Throwable error) {
    serial.execute(
        () -> {
          if (!aborted) {
            aborted = true;
            abandonAttempt().thenRun(() -> result.completeExceptionally(error));
          }
        });
  }

  private void attemptFailed(Throwable error) {
    CompletableFuture<Void> abandoned = abandonAttempt();
    if (wait && everGranted && error instanceof KvException cause && isTransient(cause)) {
      long delay = Retries.backoff(retries++, cause);
      abandoned.thenRun(() -> transport.schedule(this::startAttempt, delay));
    } else {
      abort(error);
    }
  }

  private static boolean isTransient(KvException error) {
    return Errors.isRetryable(error)
        || error instanceof LeaseNotFoundException
        || error instanceof DeadlineExceededException;
  }

  private CompletableFuture<Void> abandonAttempt() {
    if (attempt != null) {
      attempt.stopCalls();
      if (attempt.lease == null) {
        attempt.grant.abandon().run();
      } else {
        // If the revocation fails, the lease expires.
        cleanup = attempt.lease.abandon().exceptionally(error -> null);
      }
      attempt = null;
    }
    return cleanup;
  }

  /** The part of an acquisition that uses one lease. */
  private final class Attempt {
    final PendingResource<Lease> grant = Lease.open(transport, timeout, ttl);
    // After a reset, a key that is still missing may have had a holder in between.
    final KeyObserver observer = new KeyObserver(true);
    Lease lease;
    CompletableFuture<?> pendingPut;
    WatchStream watch;

    void granted(Lease granted) {
      everGranted = true;
      lease = granted;
      after(lease.loss, LockAcquisition.this::attemptFailed);
      put();
    }

    void put() {
      pendingPut =
          transport.invoke(
              transport.calls().put(name, value, PutOptions.ifAbsent().withLease(lease.id())),
              timeout);
      after(pendingPut, response -> acquired(((PutResponse) response).getVersion()));
    }

    void occupied() {
      if (!wait) {
        abandonAttempt().thenRun(() -> result.complete(null));
        return;
      }
      if (watch == null) {
        watch = WatchStream.open(transport, timeout, KeyObserver.options(name));
      }
      after(watch.next(), changes -> observed(observer.states(changes)));
    }

    void observed(List<Optional<Entry>> states) {
      if (states.isEmpty()) {
        occupied();
        return;
      }
      Optional<Entry> holder = states.get(states.size() - 1);
      if (holder.isEmpty()) {
        put();
      } else if (holder.get().lease().equals(OptionalLong.of(lease.id()))) {
        acquired(holder.get().version()); // A delayed put was applied.
      } else {
        occupied();
      }
    }

    void acquired(long token) {
      if (lease.isLost()) {
        attemptFailed(lease.loss.join());
        return;
      }
      stopCalls();
      attempt = null;
      result.complete(new KvLock(name, token, lease));
    }

    void stopCalls() {
      if (pendingPut != null) {
        pendingPut.cancel(false);
      }
      if (watch != null) {
        watch.close();
      }
    }

    /** Continues with the result of a step, unless this attempt has ended by then. */
    <T> void after(CompletableFuture<T> step, Consumer<T> next) {
      step.whenComplete(
          (response, error) ->
              serial.execute(
                  () -> {
                    if (attempt != this) {
                      return;
                    }
                    if (error == null) {
                      next.accept(response);
                    } else if (error instanceof VersionMismatchException) {
                      occupied();
                    } else {
                      attemptFailed(Futures.unwrap(error));
                    }
                  }));
    }
  }
}
