package io.github.kvstore.client;

/** The lock that the winner of an {@link Election} holds. */
public final class Leadership extends KvLock {
  Leadership(KvLock lock) {
    super(lock.name(), lock.token(), lock.lease());
  }

  /** Lets another candidate take over. This is the same as {@link #release}. */
  public void resign() {
    release();
  }

  /** Resigns. A lost leadership is not an error, because a leader usually runs until that loss. */
  @Override
  public void close() {
    release();
  }
}
