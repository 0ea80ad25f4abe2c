package io.github.kvstore.client;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Iterator;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.Optional;
import java.util.Queue;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * An endless sequence of events, which resumes automatically after a broken connection.
 *
 * <pre>{@code
 * try (Watch<Change> watch = client.watch(WatchOptions.prefix("user/"))) {
 *   for (Change change : watch) {
 *     change.value(User.class).ifPresent(System.out::println);
 *   }
 * }
 * }</pre>
 *
 * <p>One thread at a time may read, and any thread may close the watch. Messages are fetched on
 * demand, so a slow reader does not accumulate events in memory. After a non-retryable error, every
 * read throws that error.
 *
 * @param <T> the type of the events
 */
public final class Watch<T> implements Iterable<T>, AutoCloseable {
  private final Transport transport;
  private final WatchStream source;
  private final Function<List<Change>, List<T>> toEvents;
  private final Queue<T> buffer;
  private CompletableFuture<List<Change>> requested; // outlives a poll that times out
  private volatile boolean closed;

  private Watch(
      Transport transport,
      WatchStream source,
      Function<List<Change>, List<T>> toEvents,
      List<Change> first) {
    this.transport = transport;
    this.source = source;
    this.toEvents = toEvents;
    this.buffer = new ArrayDeque<>(toEvents.apply(first));
  }

  static <T> PendingResource<Watch<T>> open(
      AsyncKvClient client, WatchOptions options, Function<List<Change>, List<T>> toEvents) {
    Transport transport = client.transport;
    var source = WatchStream.open(transport, client.timeout, options);
    return new PendingResource<>(source.first(client.timeoutOverride), source::close)
        .map(first -> new Watch<>(transport, source, toEvents, first));
  }

  /**
   * Waits for the next event. Throws {@link ClientClosedException} if the watch or its client is
   * closed.
   */
  public T take() {
    fill(Long.MAX_VALUE);
    return buffer.remove();
  }

  /** Like {@link #take}, but returns an empty result after the timeout. The watch stays usable. */
  public Optional<T> poll(Duration timeout) {
    fill(Math.max(0, TimeUnit.NANOSECONDS.convert(timeout)));
    return Optional.ofNullable(buffer.poll());
  }

  /** Returns a blocking iterator over the remaining events, which ends when the watch is closed. */
  @Override
  public Iterator<T> iterator() {
    return new Iterator<>() {
      @Override
      public boolean hasNext() {
        try {
          fill(Long.MAX_VALUE);
          return true;
        } catch (ClientClosedException e) {
          if (closed) {
            return false;
          }
          throw e;
        }
      }

      @Override
      public T next() {
        if (buffer.isEmpty() && !hasNext()) {
          throw new NoSuchElementException("the watch is closed");
        }
        return buffer.remove();
      }
    };
  }

  /** Returns the remaining events as a blocking stream. Closing the stream closes the watch. */
  public Stream<T> stream() {
    return StreamSupport.stream(
            Spliterators.spliteratorUnknownSize(iterator(), Spliterator.ORDERED), false)
        .onClose(this::close);
  }

  /** Ends the watch and wakes a blocked reader. Closing twice is harmless. */
  @Override
  public void close() {
    closed = true;
    source.close();
  }

  /** Waits until the buffer has an event or the time is up. */
  private void fill(long nanos) {
    if (closed || transport.isClosed()) {
      throw Errors.closed(closed ? "the watch" : "the client");
    }
    long start = System.nanoTime();
    while (buffer.isEmpty()) {
      if (nanos > 0) {
        Threads.checkMayBlock();
      }
      if (requested == null) {
        requested = source.next();
      }
      try {
        buffer.addAll(
            toEvents.apply(
                requested.get(nanos - (System.nanoTime() - start), TimeUnit.NANOSECONDS)));
        requested = null;
      } catch (TimeoutException e) {
        return;
      } catch (InterruptedException e) {
        throw Errors.interrupted();
      } catch (ExecutionException e) {
        throw Futures.unchecked(e.getCause());
      }
    }
  }
}
