package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/** The retry state of one call: exponential backoff with full jitter. Not thread-safe. */
final class Retries {
  private static final int MAX_RETRIES = 10;
  private static final long FIRST_BACKOFF = TimeUnit.MILLISECONDS.toNanos(50);
  private static final long MAX_BACKOFF = TimeUnit.SECONDS.toNanos(2);

  /** Without any connection, a call fails within a second but survives a quick restart. */
  private static final long MAX_UNREACHABLE = TimeUnit.MILLISECONDS.toNanos(900);

  private final Transport transport;
  private final long started = System.nanoTime();
  private final long deadline;
  private final List<Node> unreachable = new ArrayList<>();
  private int count;
  private boolean sent;
  private volatile KvException unknown; // the last error that left the outcome unknown

  /** The deadline is a value of {@link System#nanoTime}. */
  Retries(Transport transport, long deadline) {
    this.transport = transport;
    this.deadline = deadline;
  }

  /** Fails over and returns the delay in nanoseconds, or throws the call's final error. */
  long failed(Node node, KvException error) {
    transport.failedAt(node, error);
    if (error instanceof OutcomeUnknownException) {
      unknown = error;
    }
    if (!Errors.isRetryable(error) || count == MAX_RETRIES) {
      throw finalError(error);
    }
    if (error.unsent) {
      unreachable.add(node);
    } else {
      sent = true;
    }
    long now = System.nanoTime();
    long delay = backoff(count++, error);
    if (!sent && unreachable.containsAll(transport.endpoints())) {
      delay = Math.min(delay, MAX_UNREACHABLE - (now - started));
    }
    if (delay < 0 || deadline - now <= delay) {
      throw finalError(error);
    }
    return delay;
  }

  /** Records that two nodes may have received a write. Any thread may call this. */
  void hedgedWrite() {
    unknown = Errors.outcomeUnknown(Code.UNAVAILABLE, "the node did not respond in time");
  }

  /** Once an attempt may have applied a write, only a definitive error resolves the outcome. */
  KvException finalError(KvException last) {
    if (unknown == null || last instanceof OutcomeUnknownException || Errors.isDefinitive(last)) {
      return last;
    }
    var error =
        new OutcomeUnknownException(
            unknown.code(), unknown.reason(), unknown.getMessage(), unknown.metadata());
    error.initCause(last);
    return error;
  }

  /** Returns the delay in nanoseconds after this many earlier retries. The error may be null. */
  static long backoff(int retries, KvException error) {
    long window = Math.min(MAX_BACKOFF, FIRST_BACKOFF << Math.min(retries, MAX_RETRIES));
    return Math.max(
        ThreadLocalRandom.current().nextLong(window), error == null ? 0 : error.retryAfterNanos);
  }
}
