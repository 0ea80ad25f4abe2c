package io.github.kvstore.client;

import java.util.Optional;
import java.util.function.Consumer;

/** A leader election: a lock whose value identifies the leader. Instances are thread-safe. */
public final class Election {
  private final KvClient client;
  private final String name;
  private final AsyncElection async;

  Election(KvClient client, String name) {
    this.client = client;
    this.name = name;
    this.async = new AsyncElection(client.async(), name);
  }

  /**
   * Waits until the caller is the leader, like {@link KvClient#lock(String)}, and publishes the
   * value as JSON.
   */
  public Leadership campaign(Object value) {
    return campaign(value, LockOptions.defaults());
  }

  /** Like {@link #campaign(Object)}, with a TTL or a timeout. */
  public Leadership campaign(Object value, LockOptions options) {
    Threads.checkMayBlock();
    return async.startCampaign(value, options).await();
  }

  /** Returns the leader's entry, whose version is the fencing token, if there is a leader. */
  public Optional<Entry> leader() {
    return client.get(name);
  }

  /** Returns the leader's decoded value. */
  public <T> Optional<T> leader(Class<T> type) {
    return client.get(name, type);
  }

  /**
   * Yields the current result of {@link #leader()} and then each change, but never the same state
   * twice in a row.
   */
  public Watch<Optional<Entry>> observe() {
    Threads.checkMayBlock();
    return Watch.open(client.async(), KeyObserver.options(name), new KeyObserver(false)::states)
        .await();
  }

  /** Like {@link #observe()}, with a listener. */
  public Subscription observe(Consumer<? super Optional<Entry>> listener) {
    Threads.checkMayBlock();
    return async.subscribe(listener).await();
  }
}
