package io.github.kvstore.client;

import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * A held distributed lock: a key that is attached to a lease of its own. Any thread may release it.
 *
 * <p>A paused process can lose a lock without noticing, so write with {@link #transact}, or pass
 * the {@link #token} to other systems.
 */
public class KvLock implements AutoCloseable {
  private final CloseOnce releasing = new CloseOnce();
  private final String name;
  private final long token;
  private final Lease lease;

  KvLock(String name, long token, Lease lease) {
    this.name = name;
    this.token = token;
    this.lease = lease;
  }

  /** Returns the lock's key. */
  public String name() {
    return name;
  }

  /** Returns the fencing token, which is greater than that of every earlier holder. */
  public long token() {
    return token;
  }

  /** Returns a transaction condition that holds only while this lock is held. */
  public Condition guard() {
    return Condition.version(name, token);
  }

  /**
   * Like {@link KvClient#transact}, but commits only while this lock is held.
   *
   * @throws LockLostException if the lock was lost or released, even if the function only reads;
   *     nothing is written
   */
  public <T> T transact(Function<Transaction, T> function) {
    return Transaction.run(lease.transport, lease.timeout, this, function, () -> false);
  }

  /** Like {@link #transact}, for a function without a result. */
  public void transactWithoutResult(Consumer<Transaction> function) {
    transact(transaction -> {
      function.accept(transaction);
      return null;
    });
  }

  /**
   * Returns the lease, which signals the loss of the lock. Deleting or overwriting the key fails
   * the guard but signals no loss.
   */
  public Lease lease() {
    return lease;
  }

  /**
   * Frees the lock and revokes its lease, even on an interrupted thread. A lock that was already
   * lost or released is not an error. If this throws, the lock expires on its own.
   */
  public void release() {
    Futures.awaitUninterruptibly(releasing.run(() -> deleteAndRevoke(/* failIfLost= */ false)));
  }

  /** Like {@link #release}, without blocking. */
  public CompletableFuture<Void> releaseAsync() {
    return Futures.on(
        lease.transport.executor(), releasing.run(() -> deleteAndRevoke(/* failIfLost= */ false)));
  }

  /**
   * Like {@link #release}, but reports a loss. It has no effect after a release.
   *
   * @throws LockLostException if the lock did not last until now, so another holder may have run
   */
  @Override
  public void close() {
    Futures.awaitUninterruptibly(releasing.run(() -> deleteAndRevoke(/* failIfLost= */ true)));
  }

  /** Either call frees the lock, but the delete wakes the waiters sooner. */
  private CompletableFuture<Void> deleteAndRevoke(boolean failIfLost) {
    boolean leaseWasLost = lease.isLost();
    lease.stopRenewals();
    Transport transport = lease.transport;
    return transport
        .invoke(transport.calls().delete(name, WriteOptions.ifVersion(token)), lease.timeout)
        .handle((response, error) -> error)
        .thenCompose(error -> {
          boolean wasReplaced = error instanceof VersionMismatchException;
          CompletableFuture<Void> revoked = lease.revoke(lease.timeout);
          if (failIfLost && (wasReplaced || (error != null && leaseWasLost))) {
            return revoked.handle((_, _) -> {
              throw Errors.lockLost(name, "another holder may have run at the same time");
            });
          }
          return error == null || wasReplaced ? revoked.exceptionally(_ -> null) : revoked;
        });
  }
}
