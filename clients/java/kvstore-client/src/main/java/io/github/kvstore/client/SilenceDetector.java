package io.github.kvstore.client;

import io.grpc.ClientStreamTracer;
import io.grpc.Metadata;
import io.grpc.Status;
import java.util.concurrent.TimeUnit;

/**
 * Detects a connection that may be dead although it is open, for example because a NAT gateway
 * dropped it while the process was suspended. HTTP/2 keepalive takes up to 40 seconds for that.
 */
final class SilenceDetector extends ClientStreamTracer.Factory {
  /** A call with a shorter timeout may just have been too impatient. */
  private static final long MIN_SILENCE = TimeUnit.MILLISECONDS.toNanos(500);

  private volatile boolean isWaiting;
  private volatile long waitingSince;
  private volatile boolean isSuspect;

  /** Returns whether a call has given up on the connection, and nothing has arrived since. */
  boolean isSuspect() {
    return isSuspect;
  }

  /** Records that a call has ended without a response. */
  void recordUnanswered() {
    if (isWaiting && System.nanoTime() - waitingSince >= MIN_SILENCE) {
      isSuspect = true;
    }
  }

  void reset() {
    isWaiting = false;
    isSuspect = false;
  }

  private void recordSend() {
    if (!isWaiting) {
      waitingSince = System.nanoTime();
      isWaiting = true;
    }
  }

  @Override
  public ClientStreamTracer newClientStreamTracer(
      ClientStreamTracer.StreamInfo info, Metadata headers) {
    return new ClientStreamTracer() {
      @Override
      public void outboundHeaders() {
        recordSend();
      }

      @Override
      public void outboundMessage(int number) {
        recordSend();
      }

      @Override
      public void inboundHeaders() {
        reset();
      }

      @Override
      public void inboundMessage(int number) {
        reset();
      }

      @Override
      public void inboundTrailers(Metadata trailers) {
        reset();
      }

      @Override
      public void streamClosed(Status status) {
        recordUnanswered();
      }
    };
  }
}
