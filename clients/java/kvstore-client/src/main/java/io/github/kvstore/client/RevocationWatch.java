package io.github.kvstore.client;

import io.grpc.SynchronizationContext;
import java.util.List;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/**
 * Watches the key of a held lock, and renews the lease early when the key changes, so that the
 * holder detects a revocation promptly. Only the renewal signals a loss, because a key that was
 * deleted by hand leaves the lease intact. All state changes run in {@code serial}.
 */
final class RevocationWatch {
  private static final System.Logger LOG = System.getLogger(KvLock.class.getName());

  /** Shorter critical sections open no stream. */
  private static final long START_DELAY_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

  /** The pause after a watch has used up its opening retries, for example during an election. */
  private static final long REOPEN_DELAY_NANOS = TimeUnit.SECONDS.toNanos(5);

  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> failed(error));
  private final KvLock lock;
  private final Lease lease;
  private Future<?> timer;
  private WatchStream stream;

  private RevocationWatch(KvLock lock) {
    this.lock = lock;
    this.lease = lock.lease();
  }

  /** Watches until the lock is released or lost, or its client is closed. */
  static void start(KvLock lock) {
    var watch = new RevocationWatch(lock);
    watch.serial.execute(() -> watch.openAfter(START_DELAY_NANOS));
    watch.lease.loss.thenRun(() -> watch.serial.execute(watch::stop));
  }

  private void openAfter(long nanos) {
    timer = lease.transport.schedule(() -> serial.execute(this::open), nanos);
  }

  private void open() {
    if (!lease.isLost()) {
      stream = WatchStream.open(lease.transport, lease.timeout, KeyObserver.options(lock.name()));
      follow(new KeyObserver(false));
    }
  }

  private void follow(KeyObserver observer) {
    stream
        .next()
        .whenComplete((changes, error) ->
            serial.execute(error == null ? () -> receive(observer, changes) : () -> failed(error)));
  }

  private void receive(KeyObserver observer, List<Change> changes) {
    for (var state : observer.states(changes)) {
      if (state.isEmpty() || state.get().version() != lock.token()) {
        lease.renewEarly();
      }
    }

    follow(observer);
  }

  private void failed(Throwable error) {
    if (lease.isLost() || lease.transport.isClosed()) {
      return;
    }

    LOG.log(
        System.Logger.Level.DEBUG,
        "cannot watch the lock \"" + lock.name() + "\", so only renewals detect a revocation",
        error);
    if (error instanceof KvException cause && Errors.isRetryable(cause)) {
      openAfter(REOPEN_DELAY_NANOS);
    }
  }

  private void stop() {
    timer.cancel(false);
    if (stream != null) {
      stream.close();
    }
  }
}
