package io.github.kvstore.client;

import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * A watch that passes its events to a listener.
 *
 * <p>The listener runs on the client's executor, for one event at a time and in order. It may
 * block, which pauses the watch. An idle subscription occupies no thread. A non-retryable error or
 * an exception from the listener ends the subscription, is logged, and fails {@link #done}.
 */
public final class Subscription implements AutoCloseable {
  private static final System.Logger LOG = System.getLogger(Subscription.class.getName());

  private final CompletableFuture<Void> done = new CompletableFuture<>();
  private final Transport transport;
  private final WatchStream source;
  private final Consumer<? super Change> listener;
  private volatile boolean closed;

  private Subscription(Transport transport, WatchStream source, Consumer<? super Change> listener) {
    this.transport = transport;
    this.source = source;
    this.listener = listener;
  }

  static PendingResource<Subscription> open(
      AsyncKvClient client, WatchOptions options, Consumer<? super Change> listener) {
    Objects.requireNonNull(listener, "listener");
    Transport transport = client.transport;
    var source = WatchStream.open(transport, client.timeout, options);
    var subscription = new Subscription(transport, source, listener);
    var first = source.first(client.timeoutOverride);
    first.thenRun(() -> subscription.consume(first));
    return new PendingResource<>(first.thenApply(changes -> subscription), subscription::close);
  }

  /**
   * Returns a future that completes after the last listener call: normally after {@link #close},
   * and otherwise with the error that ended the subscription.
   */
  public CompletableFuture<Void> done() {
    return done.copy();
  }

  /**
   * Ends the subscription without waiting for a running listener call, so the listener may call
   * this too.
   */
  @Override
  public void close() {
    closed = true;
    source.close();
  }

  private void consume(CompletableFuture<List<Change>> message) {
    message
        .thenAcceptAsync(this::deliver, transport.executor())
        .exceptionallyAsync(
            error -> {
              finish(Futures.unwrap(error));
              return null;
            },
            transport.executor());
  }

  private void deliver(List<Change> changes) {
    for (Change change : changes) {
      if (closed || transport.isClosed()) {
        break;
      }
      listener.accept(change);
    }
    consume(source.next());
  }

  private void finish(Throwable error) {
    source.close();
    if (closed && error instanceof ClientClosedException) {
      done.complete(null);
      return;
    }
    if (!transport.isClosed()) {
      LOG.log(
          System.Logger.Level.WARNING,
          "a watch failed, and its listener receives no more events",
          error);
    }
    done.completeExceptionally(error);
  }
}
