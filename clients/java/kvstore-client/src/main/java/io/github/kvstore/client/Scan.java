package io.github.kvstore.client;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.OptionalLong;
import java.util.Queue;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import java.util.function.LongSupplier;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/** Reads a range in pages, and turns a linearizable read of several pages into a snapshot read. */
final class Scan implements AutoCloseable {
  /** Well below the minute without a request after which the server releases a snapshot. */
  private static final long RENEWAL_NANOS = Duration.ofSeconds(20).toNanos();

  private final AsyncKvClient client;
  private final Transport transport;
  private final LongSupplier clock;
  private final OptionalLong deadline; // for the whole scan
  private final Queue<Entry> buffered = new ArrayDeque<>();
  private ScanCursor<Entry> unread; // null after the last page
  private Consistency consistency;
  private long lastPageAt;
  private volatile Future<?> lastCall;
  private volatile boolean closed;

  /** If {@code total} is null, the client's timeout applies to each page instead. */
  Scan(AsyncKvClient client, KeyRange range, RangeOptions options, Duration total) {
    this(client, range, options, total, System::nanoTime);
  }

  Scan(
      AsyncKvClient client,
      KeyRange range,
      RangeOptions options,
      Duration total,
      LongSupplier clock) {
    if (options.pageSize != 0) {
      throw Errors.invalid("INVALID_OPTION", "a page size does not apply to scan; use range");
    }
    this.client = client;
    this.transport = client.transport;
    this.clock = clock;
    this.deadline =
        total == null ? OptionalLong.empty() : OptionalLong.of(clock.getAsLong() + total.toNanos());
    this.unread = ScanCursor.of(range, options, transport.json());
    this.consistency = options.consistency;
  }

  Stream<Entry> stream() {
    var entries =
        new Spliterators.AbstractSpliterator<Entry>(
            Long.MAX_VALUE, Spliterator.ORDERED | Spliterator.NONNULL) {
          @Override
          public boolean tryAdvance(Consumer<? super Entry> action) {
            try {
              Entry entry = next();
              if (entry != null) {
                action.accept(entry);
              }
              return entry != null;
            } catch (RuntimeException e) {
              close();
              throw e;
            }
          }
        };
    return StreamSupport.stream(entries, false).onClose(this::close);
  }

  /** Passes all entries to an action on the client's executor. */
  PendingResource<Void> forEach(Consumer<? super Entry> action) {
    return new PendingResource<>(
        CompletableFuture.runAsync(() -> stream().forEach(action), transport.executor()),
        this::close);
  }

  @Override
  public void close() {
    closed = true;
    Future<?> call = lastCall;
    if (call != null) {
      call.cancel(false);
    }
  }

  /** Returns null at the end of the range. */
  private Entry next() {
    while (unread != null || !buffered.isEmpty()) {
      if (Thread.currentThread().isInterrupted()) {
        throw Errors.interrupted();
      }
      Duration timeout = timeLeft();
      if (buffered.isEmpty()) {
        read(unread.page(client), timeout);
      } else if (isRenewalDue()) {
        // Reads only one entry, so that the buffer of a slow consumer does not grow.
        read(unread.page(client, 1), timeout);
      } else {
        return buffered.remove();
      }
    }
    return null;
  }

  private boolean isRenewalDue() {
    return consistency == Consistency.SNAPSHOT
        && unread != null
        && clock.getAsLong() - lastPageAt >= RENEWAL_NANOS;
  }

  private void read(Call<?, ?, Page<Entry>> call, Duration timeout) {
    Page<Entry> page;
    try {
      page = transport.execute(call, timeout, this::cancelOnClose);
    } catch (KvException e) {
      checkOpen();
      throw e;
    }

    if (consistency == Consistency.LINEARIZABLE && page.hasNext()) {
      // Discards the first page. One page is atomic, and a cross-shard snapshot briefly pauses all
      // writes, so only longer scans take a snapshot.
      consistency = Consistency.SNAPSHOT;
      unread = unread.withConsistency(consistency);
      return;
    }
    buffered.addAll(page.items());
    unread = (ScanCursor<Entry>) page.rest;
    lastPageAt = clock.getAsLong();
  }

  private void cancelOnClose(Future<?> call) {
    lastCall = call;
    if (closed) {
      call.cancel(false);
    }
  }

  /** Returns the timeout for a page. Throws if the scan is closed or has no time left. */
  private Duration timeLeft() {
    checkOpen();
    if (deadline.isEmpty()) {
      return client.timeout;
    }
    long nanos = deadline.getAsLong() - clock.getAsLong();
    if (nanos <= 0) {
      throw Errors.deadlineExceeded("the scan timed out");
    }
    return Duration.ofNanos(nanos);
  }

  private void checkOpen() {
    if (closed || transport.isClosed()) {
      throw Errors.closed(closed ? "the scan" : "the client");
    }
  }
}
