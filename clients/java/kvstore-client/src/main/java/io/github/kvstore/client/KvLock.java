package io.github.kvstore.client;

import java.util.concurrent.CompletableFuture;

/**
 * A held distributed lock: a key that is attached to a lease of its own. Any thread may release it.
 *
 * <p>A paused process can lose a lock without noticing, so protect writes with {@link #guard} or
 * {@link #token}.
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
    Futures.awaitUninterruptibly(releasing.run(this::deleteAndRevoke));
  }

  /** Like {@link #release}, without blocking. */
  public CompletableFuture<Void> releaseAsync() {
    return Futures.on(lease.transport.executor(), releasing.run(this::deleteAndRevoke));
  }

  /** Calls {@link #release}. */
  @Override
  public void close() {
    release();
  }

  /** Either call frees the lock, but the delete wakes the waiters sooner. */
  private CompletableFuture<Void> deleteAndRevoke() {
    lease.stopRenewals();
    Transport transport = lease.transport;
    return transport
        .invoke(transport.calls().delete(name, WriteOptions.ifVersion(token)), lease.timeout)
        .handle((response, error) -> error == null || error instanceof VersionMismatchException)
        .thenCompose(freed -> {
          CompletableFuture<Void> revoked = lease.revoke(lease.timeout);
          return freed ? revoked.exceptionally(error -> null) : revoked;
        });
  }
}
