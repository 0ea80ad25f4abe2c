package io.github.kvstore.client;

import io.github.kvstore.v1.KvServiceGrpc;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import java.time.Duration;

/** The lock TTL that outlasts a Raft election, as advertised by the latest GetRing response. */
final class DefaultLockTtl {
  private static final Metadata.Key<String> HEADER =
      Metadata.Key.of("kvstore-lock-ttl", Metadata.ASCII_STRING_MARSHALLER);
  private static final int MIN_SECONDS = 10;
  private static final int MAX_SECONDS = 3600;

  private volatile int seconds; // 0 until the first response

  boolean isKnown() {
    return seconds > 0;
  }

  Duration get() {
    return Duration.ofSeconds(seconds);
  }

  /** An invalid or missing header selects the minimum. */
  void observe(MethodDescriptor<?, ?> method, Metadata headers) {
    if (!method.equals(KvServiceGrpc.getGetRingMethod())) {
      return;
    }

    String text = headers.get(HEADER);
    int advertised = text != null && text.matches("[0-9]{1,9}") ? Integer.parseInt(text) : 0;
    seconds = advertised >= MIN_SECONDS && advertised <= MAX_SECONDS ? advertised : MIN_SECONDS;
  }
}
