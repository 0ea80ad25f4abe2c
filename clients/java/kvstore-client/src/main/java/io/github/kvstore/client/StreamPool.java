package io.github.kvstore.client;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/** Spreads a node's long-lived streams over connections, to stay below HTTP/2 stream limits. */
final class StreamPool {
  /** Many proxies allow no more streams per connection. */
  private static final int MAX_STREAMS = 100;

  private static final long LOWER_LIMIT_MAX_AGE = TimeUnit.MINUTES.toNanos(1);
  private static final Duration IDLE_TIMEOUT = Duration.ofSeconds(30);

  /** A connection and its stream counts. */
  static final class Member {
    final Connection connection;
    final AtomicInteger assigned = new AtomicInteger();
    final AtomicInteger open = new AtomicInteger();

    Member(Connection connection) {
      this.connection = connection;
    }
  }

  private final Address address;
  private final Settings settings;
  private final List<Member> members = new ArrayList<>();
  private int limit = MAX_STREAMS;
  private long loweredAt;
  private boolean closed;

  StreamPool(Address address, Settings settings) {
    this.address = address;
    this.settings = settings;
  }

  /** Assigns a stream to the first connection that has capacity. */
  synchronized Member acquire() {
    if (closed) {
      throw Errors.closed("the client");
    }
    if (System.nanoTime() - loweredAt > LOWER_LIMIT_MAX_AGE) {
      limit = MAX_STREAMS;
    }
    Member chosen =
        members.stream().filter(member -> member.assigned.get() < limit).findFirst().orElse(null);
    if (chosen == null) {
      chosen = new Member(new Connection(address, settings, IDLE_TIMEOUT));
      members.add(chosen);
    }
    chosen.assigned.incrementAndGet();
    return chosen;
  }

  /** Records that the server appears to allow only this many streams per connection. */
  synchronized void lowerLimit(int streams) {
    limit = streams;
    loweredAt = System.nanoTime();
  }

  void close() {
    List<Member> all;
    synchronized (this) {
      closed = true;
      all = List.copyOf(members);
    }
    all.forEach(member -> member.connection.close());
  }
}
