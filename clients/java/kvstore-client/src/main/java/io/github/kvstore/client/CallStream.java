package io.github.kvstore.client;

import com.google.protobuf.MessageLite;
import io.github.kvstore.v1.PipelineRequest;
import io.github.kvstore.v1.PipelineResponse;
import io.github.kvstore.v1.PipelinedCall;
import io.github.kvstore.v1.PipelinedResult;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Status;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.function.Predicate;
import java.util.function.Supplier;

/**
 * One Multiplex RPC, which sends queued calls in shared messages and passes each result to its
 * call. {@link Pipeline} and {@link SessionStream} decide when a stream and its calls end.
 *
 * <p>A ClientCall is not thread-safe, so one thread at a time is the writer. No thread holds this
 * object's lock while it writes or runs a callback, because gRPC can run the listeners of other
 * RPCs inside its methods.
 */
final class CallStream<C extends StreamedCall> {
  private static final int MAX_MESSAGE_CALLS = 128;
  private static final int MAX_MESSAGE_BYTES = 64 << 10;

  /** An upper bound for a call's method name, timeout, tags and lengths. */
  private static final int CALL_OVERHEAD_BYTES = 48;

  /** gRPC has no unlimited demand, so the demand is renewed after this many messages. */
  private static final int DEMAND = 1 << 29;

  /** Receives the events of the whole stream. No method may block. */
  interface Owner<C> {
    void onHeaders();

    /** Reports the end of the RPC with the calls that have no result, unless it was cancelled. */
    void onClose(Status status, Metadata trailers, Removed<C> unfinished);
  }

  /** Calls that have left the stream without a result. */
  record Removed<C>(List<C> unsent, List<C> sent) {}

  private final Transport transport;
  private final Owner<C> owner;
  private final boolean awaitsHeaders;

  private volatile boolean isConnected;
  private volatile boolean hasHeaders;
  private volatile boolean hasResults;
  private volatile boolean isGathering;

  // The remaining fields are guarded by this. The writer may use `rpc` without the lock.
  private final Queue<C> queue = new ArrayDeque<>();
  private final Map<Integer, C> sent = new HashMap<>();
  private ClientCall<PipelineRequest, PipelineResponse> rpc;
  private int nextIndex; // wraps around, like the protocol's index
  private int lastMessageCalls;
  private boolean hasWriter = true; // The caller of `start` is the first writer.
  private boolean isAccepting = true;
  private boolean isHalfCloseDue;
  private boolean isCancelDue;
  private boolean hasEnded;

  /** With {@code awaitsHeaders}, nothing is sent before the node's response headers arrive. */
  CallStream(Transport transport, Owner<C> owner, boolean awaitsHeaders) {
    this.transport = transport;
    this.owner = owner;
    this.awaitsHeaders = awaitsHeaders;
  }

  void start(Supplier<ClientCall<PipelineRequest, PipelineResponse>> factory, Metadata headers) {
    try {
      var started = factory.get();
      started.start(new ResponseListener(started), headers);
      synchronized (this) {
        rpc = started;
      }
      started.request(2 * DEMAND);
    } catch (RuntimeException | Error e) {
      crash(e);
    }
    handOver();
  }

  /** Returns whether the RPC has reached a connection. */
  boolean isConnected() {
    return isConnected;
  }

  /** Returns whether the stream has become able to send calls. */
  boolean isOpen() {
    return hasHeaders || (isConnected && !awaitsHeaders);
  }

  boolean hasResults() {
    return hasResults;
  }

  /** Returns whether a call would join a message that is about to be sent. */
  boolean isGathering() {
    return isGathering;
  }

  /** Queues a call. Returns false if the stream is closing or has ended. */
  boolean add(C call) {
    boolean isAlone;
    synchronized (this) {
      if (!isAccepting) {
        return false;
      }
      queue.add(call);
      if (!claimWriter()) {
        return true;
      }
      // After a shared message, its other callers are probably about to add their next calls.
      isAlone = queue.size() == 1 && sent.isEmpty() && lastMessageCalls <= 1;
      isGathering = !isAlone;
    }

    if (isAlone) {
      writeOnce(); // A lone caller saves the switch to a worker thread.
      handOver();
    } else {
      startWorker();
    }
    return true;
  }

  /** Removes the waiting calls that match. The predicate runs under the stream's lock. */
  Removed<C> remove(Predicate<C> matches) {
    var removed = new Removed<C>(new ArrayList<>(), new ArrayList<>());
    synchronized (this) {
      queue.removeIf(call -> matches.test(call) && removed.unsent().add(call));
      sent.values().removeIf(call -> matches.test(call) && removed.sent().add(call));
    }
    wakeWriter();
    return removed;
  }

  /** Returns whether no call waits to be sent, or for its result. */
  synchronized boolean isEmpty() {
    return queue.isEmpty() && sent.isEmpty();
  }

  /** Accepts no more calls, and half-closes the RPC after the queued calls. */
  void halfClose() {
    synchronized (this) {
      isHalfCloseDue |= isAccepting;
      isAccepting = false;
    }
    wakeWriter();
  }

  /** Cancels the RPC, and drops the waiting calls without notifying them or the owner. */
  void cancel() {
    end(/* cancelsRpc= */ true);
    wakeWriter();
  }

  /** Returns the calls without a result, or null if the stream had already ended. */
  private synchronized Removed<C> end(boolean cancelsRpc) {
    if (hasEnded) {
      return null;
    }
    var unfinished = new Removed<C>(List.copyOf(queue), List.copyOf(sent.values()));
    queue.clear();
    sent.clear();
    hasEnded = true;
    isAccepting = false;
    isCancelDue = cancelsRpc;
    return unfinished;
  }

  /** Handles a failure of the writer, such as an exception from an interceptor. */
  private void crash(Throwable error) {
    Removed<C> unfinished = end(/* cancelsRpc= */ true);
    if (unfinished != null) {
      Status status = Status.INTERNAL.withDescription("the stream failed in the client");
      owner.onClose(status.withCause(error), new Metadata(), unfinished);
    }
  }

  /** Calls stay queued while the transport has no capacity, because gRPC's buffer has no bound. */
  private synchronized boolean hasWork() {
    if (hasEnded) {
      return isCancelDue && rpc != null;
    }
    // A half-close would make a proxy that buffers requests deliver the awaited headers.
    return isOpen() && (queue.isEmpty() ? isHalfCloseDue : rpc.isReady());
  }

  private synchronized boolean claimWriter() {
    if (hasWriter || !hasWork()) {
      return false;
    }
    hasWriter = true;
    return true;
  }

  /** Gives up the writer's role unless there is more to write. */
  private synchronized boolean remainsWriter() {
    hasWriter = hasWork();
    isGathering = hasWriter;
    return hasWriter;
  }

  private void wakeWriter() {
    if (claimWriter()) {
      startWorker();
    }
  }

  private void handOver() {
    if (remainsWriter()) {
      startWorker();
    }
  }

  private void startWorker() {
    Threads.POOL.execute(() -> {
      do {
        gather();
        writeOnce();
      } while (remainsWriter());
    });
  }

  /** Yields the processor for as long as that adds calls to the next message. */
  @SuppressWarnings("ThreadPriorityCheck") // The yield affects only the size of the message.
  private void gather() {
    int seen = 0;
    for (int size = queueSize(); size > seen && size < MAX_MESSAGE_CALLS; size = queueSize()) {
      seen = size;
      Thread.yield();
    }
  }

  private synchronized int queueSize() {
    return queue.size();
  }

  private void writeOnce() {
    try {
      nextWrite().run();
    } catch (RuntimeException | Error e) {
      crash(e);
    }
  }

  private synchronized Runnable nextWrite() {
    isGathering = false;
    if (isCancelDue) {
      isCancelDue = false;
      return () -> rpc.cancel("the client closed the stream", null);
    }
    if (!hasEnded && queue.isEmpty() && isHalfCloseDue) {
      isHalfCloseDue = false;
      return rpc::halfClose;
    }

    List<C> calls = takeMessage();
    return () -> send(calls);
  }

  /** A call that exceeds the size limit, which only sessions send, has a message of its own. */
  private synchronized List<C> takeMessage() {
    List<C> calls = new ArrayList<>(Math.min(queue.size(), MAX_MESSAGE_CALLS));
    long bytes = 0;
    while (!queue.isEmpty() && calls.size() < MAX_MESSAGE_CALLS) {
      C call = queue.peek();
      if (!call.isAbandoned()) {
        bytes += sizeOf(call);
        if (bytes > MAX_MESSAGE_BYTES && !calls.isEmpty()) {
          break;
        }
        calls.add(call);
        sent.put(nextIndex++, call);
      }
      queue.remove();
    }
    lastMessageCalls = calls.size();
    return calls;
  }

  private static long sizeOf(StreamedCall call) {
    return (long) call.call().requestBytes()
        + call.trace().traceparent().length()
        + call.trace().tracestate().length()
        + CALL_OVERHEAD_BYTES;
  }

  private void send(List<C> calls) {
    var message = PipelineRequest.newBuilder();
    for (C call : calls) {
      message.addCalls(
          PipelinedCall.newBuilder()
              .setMethod(call.call().method().getBareMethodName())
              .setRequest(((MessageLite) call.call().request()).toByteString())
              .setTimeoutMs(call.timeoutMillis())
              .setTraceparent(call.trace().traceparent())
              .setTracestate(call.trace().tracestate()));
    }
    if (!calls.isEmpty()) {
      rpc.sendMessage(message.build());
    }
  }

  /** Returns the call of each result, or null for a call that has left the stream. */
  private synchronized List<C> takeCalls(List<PipelinedResult> results) {
    List<C> calls = new ArrayList<>(results.size());
    for (PipelinedResult result : results) {
      calls.add(sent.remove(result.getIndex()));
    }
    return calls;
  }

  private final class ResponseListener extends ClientCall.Listener<PipelineResponse> {
    private final ClientCall<?, ?> source;
    private long messages;

    ResponseListener(ClientCall<?, ?> source) {
      this.source = source;
    }

    @Override
    public void onReady() {
      isConnected = true;
      wakeWriter();
    }

    @Override
    public void onHeaders(Metadata headers) {
      transport.requestIds().observe(headers);
      hasHeaders = true;
      owner.onHeaders();
      wakeWriter();
    }

    @Override
    public void onMessage(PipelineResponse message) {
      Threads.markResponseThread();
      if (++messages % DEMAND == 0) {
        source.request(DEMAND);
      }
      if (message.getEpoch() != 0) {
        transport.router().observeEpoch(Long.toUnsignedString(message.getEpoch()));
      }

      List<PipelinedResult> results = message.getResultsList();
      List<C> calls = takeCalls(results);
      for (int i = 0; i < calls.size(); i++) {
        hasResults = true;
        if (calls.get(i) != null) {
          calls.get(i).onResult(results.get(i));
        }
      }
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      Removed<C> unfinished = end(/* cancelsRpc= */ false);
      if (unfinished != null) {
        Threads.markResponseThread();
        owner.onClose(status, trailers, unfinished);
      }
    }
  }
}
