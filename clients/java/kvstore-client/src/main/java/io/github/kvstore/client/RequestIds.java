package io.github.kvstore.client;

import io.grpc.Metadata;
import java.time.InstantSource;
import java.util.ArrayDeque;
import java.util.Deque;

/**
 * Generates the request ids of puts and deletes, which are sequenced if the cluster accepts that.
 * See "Request ids and the outcome of a write" in clients/SPECIFICATION.md.
 */
final class RequestIds {
  static final Metadata.Key<String> SEQUENCES =
      Metadata.Key.of("kvstore-sequences", Metadata.ASCII_STRING_MARSHALLER);

  /** Keeps copies of a process, such as those from a snapshot, from sharing slots. */
  private static final long MAX_SLOT_AGE_MILLIS = 10_000;

  private final InstantSource wallClock;

  /** The last id of each free slot, in the order of release. Guarded by this. */
  private final Deque<Id> released = new ArrayDeque<>();

  private volatile boolean isSequenced;

  RequestIds(InstantSource wallClock) {
    this.wallClock = wallClock;
  }

  /** Reads the response headers of a stream. */
  void observe(Metadata headers) {
    isSequenced = headers.containsKey(SEQUENCES);
  }

  Id next() {
    if (!isSequenced) {
      return new Id(Checks.requestId(null), 0, 0);
    }
    long now = wallClock.millis();
    Id last = takeSlot(now);
    return last == null
        ? new Id("kvseq." + Checks.requestId(null) + ".", 1, now)
        : new Id(last.prefix, last.number + 1, now);
  }

  private synchronized Id takeSlot(long now) {
    // Only a burst reaches the oldest slots, so they would otherwise stay in memory.
    while (!released.isEmpty() && released.getFirst().isStale(now)) {
      released.removeFirst();
    }
    Id last = released.pollLast();
    while (last != null && last.isStale(now)) {
      last = released.pollLast();
    }
    return last;
  }

  /** The id of one call. */
  final class Id {
    private final String prefix;
    private final long number; // 0 for a random id
    private final long takenAt;
    private boolean isReleased; // guarded by the enclosing object

    private Id(String prefix, long number, long takenAt) {
      this.prefix = prefix;
      this.number = number;
      this.takenAt = takenAt;
    }

    String text() {
      return number == 0 ? prefix : prefix + number;
    }

    /** Frees the slot after a success. An attempt and its hedge may both call this. */
    void release() {
      synchronized (RequestIds.this) {
        if (number != 0 && !isReleased) {
          isReleased = true;
          released.addLast(this);
        }
      }
    }

    /** A clock that was set back hides the slot's age. */
    private boolean isStale(long now) {
      return now < takenAt || now - takenAt > MAX_SLOT_AGE_MILLIS;
    }
  }
}
