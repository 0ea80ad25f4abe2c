package io.github.kvstore.client;

import com.google.protobuf.ByteString;
import com.google.protobuf.MessageLite;
import io.github.kvstore.v1.KvServiceGrpc;
import io.grpc.Deadline;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.TimeUnit;

/**
 * Automatic pipelining: combines the concurrent small calls to one node into Pipeline RPCs. See
 * "Pipelining" in clients/SPECIFICATION.md.
 */
final class Pipeline {
  /** The response header with which a node offers pipelining. */
  private static final Metadata.Key<String> OFFER =
      Metadata.Key.of("kvstore-pipeline", Metadata.ASCII_STRING_MARSHALLER);

  private static final Set<MethodDescriptor<?, ?>> METHODS =
      Set.of(
          KvServiceGrpc.getGetMethod(),
          KvServiceGrpc.getPutMethod(),
          KvServiceGrpc.getDeleteMethod(),
          KvServiceGrpc.getPatchMethod(),
          KvServiceGrpc.getTouchMethod());

  /** A larger request has its own RPC. */
  private static final int MAX_CALL_BYTES = 4 << 10;

  private static final int MAX_MESSAGE_CALLS = 128;
  private static final int MAX_MESSAGE_BYTES = 64 << 10;

  /** How long calls stay unary after a node or a proxy has rejected the RPC. */
  private static final long PAUSE_NANOS = TimeUnit.SECONDS.toNanos(10);

  /** OpenTelemetry's agent adds an interceptor to every channel, and expects an RPC per call. */
  private static final boolean HAS_TRACING_AGENT =
      ClassLoader.getSystemResource("io/opentelemetry/javaagent/OpenTelemetryAgent.class") != null;

  /** Receives the outcome of a queued call. Exactly one of the last four methods is called. */
  interface Listener {
    boolean isAbandoned();

    void onResponse(ByteString response);

    void onError(com.google.rpc.Status status);

    /** The whole RPC has failed, or the call has timed out. */
    void onFailure(Status status, Metadata trailers, boolean sent);

    /** The call was not started, and must be sent as a unary RPC. */
    void onDeclined();
  }

  /** A call that shares a message. */
  record QueuedCall(String method, ByteString request, Deadline deadline, Listener listener) {}

  private final Node node;
  private final boolean isEnabled;

  private volatile boolean isOffered;
  private volatile boolean isGathering;
  private volatile long pausedUntil = System.nanoTime();

  /** The calls for the next message. While there are any, a thread is about to send them. */
  private List<QueuedCall> queue = new ArrayList<>();

  Pipeline(Node node, Settings settings) {
    this.node = node;
    this.isEnabled =
        settings.pipelining() && settings.interceptors().isEmpty() && !HAS_TRACING_AGENT;
  }

  /** Returns whether {@code call} may share a message. */
  boolean carries(Call<?, ?, ?> call) {
    return isEnabled
        && METHODS.contains(call.method())
        && ((MessageLite) call.request()).getSerializedSize() <= MAX_CALL_BYTES;
  }

  /** Returns whether a call would join a message that is about to be sent. */
  boolean isGathering() {
    return isGathering;
  }

  /** Adds an attempt to the next message. Returns false if it must be sent as a unary RPC. */
  boolean add(Transport transport, Call<?, ?, ?> call, Deadline deadline, Listener listener) {
    if (!isOffered || !node.unary.isReady()) {
      return false;
    }

    ByteString request = ((MessageLite) call.request()).toByteString();
    var queued = new QueuedCall(call.method().getBareMethodName(), request, deadline, listener);
    boolean isFirst;
    synchronized (this) {
      queue.add(queued);
      isFirst = queue.size() == 1;
      isGathering = true;
    }

    if (isFirst) {
      Threads.POOL.execute(() -> flush(transport));
    }
    return true;
  }

  /** Notes whether a unary response offers pipelining. */
  void observe(Metadata headers) {
    if (!isOffered && headers.containsKey(OFFER) && System.nanoTime() - pausedUntil >= 0) {
      isOffered = true;
    }
  }

  void pause() {
    pausedUntil = System.nanoTime() + PAUSE_NANOS;
    isOffered = false;
  }

  /** Sends the queued calls, after the threads that are already runnable have added theirs. */
  private void flush(Transport transport) {
    List<QueuedCall> message = new ArrayList<>();
    int bytes = 0;
    for (QueuedCall call : gather()) {
      if (call.listener().isAbandoned()) {
        call.listener().onFailure(Status.CANCELLED, new Metadata(), /* sent= */ false);
        continue;
      }

      if (message.size() == MAX_MESSAGE_CALLS
          || bytes + call.request().size() > MAX_MESSAGE_BYTES) {
        send(transport, message);
        message = new ArrayList<>();
        bytes = 0;
      }
      message.add(call);
      bytes += call.request().size();
    }
    send(transport, message);
  }

  /** Yields the processor for as long as that adds calls to the queue, and then takes the queue. */
  @SuppressWarnings("ThreadPriorityCheck") // The yield affects only the size of the message.
  private List<QueuedCall> gather() {
    int seen = 1;
    while (true) {
      Thread.yield();
      synchronized (this) {
        List<QueuedCall> calls = queue;
        if (calls.size() == seen || calls.size() >= MAX_MESSAGE_CALLS) {
          queue = new ArrayList<>();
          isGathering = false;
          return calls;
        }
        seen = calls.size();
      }
    }
  }

  private void send(Transport transport, List<QueuedCall> calls) {
    if (calls.size() > 1) {
      new PipelineExchange(transport, node, calls).start();
    } else {
      calls.forEach(call -> call.listener().onDeclined());
    }
  }
}
