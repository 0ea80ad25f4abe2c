package io.github.kvstore.client;

import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.ScanRequest;
import io.github.kvstore.v1.ScanResponse;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Status;
import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.time.Duration;
import java.util.Collections;
import java.util.Iterator;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/** Reads a range over a server stream, and resumes after the last key if the stream breaks. */
final class Scan implements AutoCloseable {
  /** The scan stops requesting entries while this much is waiting for the consumer. */
  private static final int PREFETCH_BYTES = 256 << 10;

  private static final Cleaner CLEANER = Cleaner.create();

  private final AsyncKvClient client;
  private final Transport transport;
  private final ScanRequest request;
  private final OptionalLong deadline; // for the whole scan
  private final boolean paged;
  private PageCursor<Entry> unreadPages;
  private Iterator<Entry> page = Collections.emptyIterator();
  private long remaining;
  private String lastKey = "";
  private volatile Attempt attempt;
  private volatile boolean closed;

  /** If {@code total} is null, the client's timeout limits the wait for each entry instead. */
  Scan(AsyncKvClient client, KeyRange range, RangeOptions options, Duration total) {
    if (options.pageSize != 0) {
      throw Errors.invalid("INVALID_OPTION", "a page size does not apply to scan; use range");
    }
    this.client = client;
    this.transport = client.transport;
    this.deadline =
        total == null ? OptionalLong.empty() : OptionalLong.of(System.nanoTime() + total.toNanos());
    // A broken stream would lose its snapshot, and a filtered stream can be silent for any time.
    this.paged = options.consistency == Consistency.SNAPSHOT || !options.filter.isEmpty();
    this.unreadPages = paged ? RangeQuery.entries(range, options, transport.json()) : null;
    this.remaining = options.limit == 0 ? Long.MAX_VALUE : options.limit;
    var builder =
        ScanRequest.newBuilder()
            .setPrefix(range.prefix)
            .setStartKey(range.start)
            .setEndKey(range.end)
            .setReverse(options.reverse)
            .setKeysOnly(options.keysOnly)
            .setConsistency(options.consistency.toProto())
            .addAllFields(options.fields);
    this.request = (options.limit == 0 ? builder : builder.setLimit(options.limit)).build();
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
            } finally {
              Reference.reachabilityFence(this);
            }
          }
        };
    // Without the cleaner, scan(range).findFirst() would hold its HTTP/2 stream forever.
    return StreamSupport.stream(entries, false)
        .onClose(CLEANER.register(entries, this::close)::clean);
  }

  /** Passes all entries to an action on the client's executor. */
  PendingResource<Void> forEach(Consumer<? super Entry> action) {
    return new PendingResource<>(
        CompletableFuture.runAsync(() -> stream().forEach(action), transport.executor()),
        this::close);
  }

  @Override
  public synchronized void close() {
    closed = true;
    disconnect();
  }

  /** Returns null at the end of the range. */
  private Entry next() {
    if (remaining == 0) {
      return null;
    }
    try {
      Entry entry = paged ? nextFromPages() : nextFromStream();
      remaining = entry == null ? 0 : remaining - 1;
      if (remaining == 0) {
        close();
      }
      return entry;
    } catch (InterruptedException e) {
      throw Errors.interrupted();
    }
  }

  private Entry nextFromPages() {
    while (true) {
      Duration timeout = timeLeft(nextDeadline());
      if (page.hasNext()) {
        return page.next();
      }
      if (unreadPages == null) {
        return null;
      }
      Page<Entry> fetched = transport.execute(unreadPages.page(client), timeout);
      page = fetched.items().iterator();
      unreadPages = fetched.rest;
    }
  }

  private Entry nextFromStream() throws InterruptedException {
    long until = nextDeadline();
    var retries = new Retries(transport, until);
    int timeouts = 0;

    while (true) {
      Attempt current = attempt;
      if (current == null) {
        Threads.checkMayBlock();
        current = connect();
      }

      Optional<ScanResponse> message;
      try {
        message = current.take(timeLeft(until).toNanos());
      } catch (TimeoutException e) {
        KvException timedOut = Errors.deadlineExceeded("the scan timed out waiting for an entry");
        transport.failedAt(current.node, timedOut);
        if (deadline.isPresent() || ++timeouts == transport.endpoints().size()) {
          throw timedOut;
        }

        // The node may be frozen or only slow, so each other endpoint also gets the whole timeout.
        disconnect();
        until = nextDeadline();
        retries = new Retries(transport, until);
        continue;
      }

      checkOpen();
      if (message.isPresent()) {
        if (!message.get().getKey().equals(lastKey)) {
          lastKey = message.get().getKey();
          return toEntry(message.get());
        }
      } else if (current.error == null) {
        return null;
      } else {
        disconnect();
        TimeUnit.NANOSECONDS.sleep(retries.failed(current.node, current.error));
      }
    }
  }

  private long nextDeadline() {
    return deadline.orElse(System.nanoTime() + client.timeout.toNanos());
  }

  /** Throws if the scan is closed or has no time left. */
  private Duration timeLeft(long until) {
    checkOpen();
    long nanos = until - System.nanoTime();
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

  private synchronized Attempt connect() {
    checkOpen();
    attempt = new Attempt();
    attempt.call.start(attempt, new Metadata());
    attempt.call.sendMessage(remainder());
    attempt.call.halfClose();
    attempt.call.request(1);
    return attempt;
  }

  private synchronized void disconnect() {
    if (attempt != null) {
      attempt.call.cancel("the client closed the scan", null);
      attempt = null;
    }
  }

  /**
   * An ascending scan restarts at the last key, because that key's successor may exceed the maximum
   * key length.
   */
  private ScanRequest remainder() {
    if (lastKey.isEmpty()) {
      return request;
    }
    var rest = request.toBuilder();
    if (request.hasLimit()) {
      rest.setLimit(request.getReverse() ? remaining : remaining + 1);
    }
    return (request.getReverse() ? rest.setEndKey(lastKey) : rest.setStartKey(lastKey)).build();
  }

  private Entry toEntry(ScanResponse message) {
    var item = Item.newBuilder().setKey(message.getKey()).setVersion(message.getVersion());
    if (message.hasValue()) {
      item.setValue(message.getValue());
    } else if (message.hasRaw()) {
      item.setRaw(message.getRaw());
    }
    if (message.hasTtl()) {
      item.setTtl(message.getTtl());
    }
    if (message.hasLease()) {
      item.setLease(message.getLease());
    }
    return new Entry(item.build(), transport.json());
  }

  private final class Attempt extends ClientCall.Listener<ScanResponse> {
    final Node node = transport.endpoint();
    final ClientCall<ScanRequest, ScanResponse> call =
        transport.newStream(node, KvServiceGrpc.getScanMethod());
    volatile KvException error;
    private final BlockingQueue<Optional<ScanResponse>> received = new LinkedBlockingQueue<>();
    private final AtomicInteger bufferedBytes = new AtomicInteger();

    /** Returns an empty result at the end of the stream. */
    Optional<ScanResponse> take(long nanos) throws InterruptedException, TimeoutException {
      Optional<ScanResponse> message = received.poll(nanos, TimeUnit.NANOSECONDS);
      if (message == null) {
        throw new TimeoutException();
      }
      int size = message.map(ScanResponse::getSerializedSize).orElse(0);
      int before = bufferedBytes.getAndAdd(-size);
      if (before >= PREFETCH_BYTES && before - size < PREFETCH_BYTES) {
        call.request(1);
      }
      return message;
    }

    @Override
    public void onMessage(ScanResponse message) {
      int buffered = bufferedBytes.addAndGet(message.getSerializedSize());
      received.add(Optional.of(message));
      if (buffered < PREFETCH_BYTES) {
        call.request(1);
      }
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      error = status.isOk() ? null : transport.errorOf(status, trailers, false);
      received.add(Optional.empty());
    }
  }
}
