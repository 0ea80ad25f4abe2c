package io.github.kvstore.client;

import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/** The asynchronous form of an {@link Election}. */
public final class AsyncElection {
  private final AsyncKvClient client;
  private final String name;

  AsyncElection(AsyncKvClient client, String name) {
    this.client = client;
    this.name = Checks.key(name);
  }

  /** Completes when the caller is the leader. Cancelling the future withdraws the candidate. */
  public CompletableFuture<Leadership> campaign(Object value) {
    return campaign(value, LockOptions.defaults());
  }

  /** Like {@link #campaign(Object)}, with a TTL or a timeout. */
  public CompletableFuture<Leadership> campaign(Object value, LockOptions options) {
    return PendingResource.submit(client.transport, () -> startCampaign(value, options));
  }

  /** Reads the leader's entry, whose version is the fencing token, if there is a leader. */
  public CompletableFuture<Optional<Entry>> leader() {
    return client.get(name);
  }

  /** Reads the leader's decoded value. */
  public <T> CompletableFuture<Optional<T>> leader(Class<T> type) {
    return client.get(name, type);
  }

  /** Passes the current leader and then each change to a listener. */
  public CompletableFuture<Subscription> observe(Consumer<? super Optional<Entry>> listener) {
    return PendingResource.submit(client.transport, () -> subscribe(listener));
  }

  PendingResource<Leadership> startCampaign(Object value, LockOptions options) {
    if (options.value != null) {
      throw Errors.invalid(
          "INVALID_OPTION", "withValue does not apply to campaign; pass the value as its argument");
    }
    return LockAcquisition.lock(client.transport, client.timeout, name, options.withValue(value))
        .map(Leadership::new);
  }

  PendingResource<Subscription> subscribe(Consumer<? super Optional<Entry>> listener) {
    Objects.requireNonNull(listener, "listener");
    var observer = new KeyObserver(false);
    return Subscription.open(
        client,
        KeyObserver.options(name),
        change -> observer.states(List.of(change)).forEach(listener));
  }
}
