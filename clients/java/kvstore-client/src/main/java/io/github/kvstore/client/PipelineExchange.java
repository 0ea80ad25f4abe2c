package io.github.kvstore.client;

import io.github.kvstore.client.Pipeline.Listener;
import io.github.kvstore.client.Pipeline.QueuedCall;
import io.github.kvstore.v1.PipelineRequest;
import io.github.kvstore.v1.PipelineResponse;
import io.github.kvstore.v1.PipelineServiceGrpc;
import io.github.kvstore.v1.PipelinedCall;
import io.github.kvstore.v1.PipelinedResult;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.Deadline;
import io.grpc.Metadata;
import io.grpc.Status;
import java.util.List;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReferenceArray;
import java.util.function.Consumer;

/** One Pipeline RPC, which passes each result to its call, and ends each call at its deadline. */
final class PipelineExchange extends ClientCall.Listener<PipelineResponse> {
  private static final Status NO_RESULT =
      Status.UNAVAILABLE.withDescription("the pipeline ended without the call's result");

  private final Transport transport;
  private final Node node;

  /** The calls that have no outcome yet, by their index in the request. */
  private final AtomicReferenceArray<QueuedCall> waiting;

  private final SendDetector sendDetector = new SendDetector();
  private volatile Future<?> timer;
  private boolean hasResults;

  PipelineExchange(Transport transport, Node node, List<QueuedCall> calls) {
    this.transport = transport;
    this.node = node;
    this.waiting = new AtomicReferenceArray<>(calls.toArray(QueuedCall[]::new));
  }

  void start() {
    var request = PipelineRequest.newBuilder();
    Deadline latest = waiting.get(0).deadline();
    for (int index = 0; index < waiting.length(); index++) {
      QueuedCall call = waiting.get(index);
      long millis = Math.max(call.deadline().timeRemaining(TimeUnit.MILLISECONDS), 1);
      request.addCalls(
          PipelinedCall.newBuilder()
              .setMethod(call.method())
              .setRequest(call.request())
              .setTimeoutMs((int) Math.min(millis, Integer.MAX_VALUE)));
      latest = latest.isBefore(call.deadline()) ? call.deadline() : latest;
    }

    expire();
    try {
      send(request.build(), latest);
    } catch (RuntimeException e) {
      onClose(Status.INTERNAL.withCause(e), new Metadata());
    }
  }

  private void send(PipelineRequest request, Deadline deadline) {
    Metadata headers = node.headers();
    transport.router().addEpoch(headers);
    var options = CallOptions.DEFAULT.withDeadline(deadline).withStreamTracerFactory(sendDetector);

    var rpc = node.unary.newCall(PipelineServiceGrpc.getPipelineMethod(), options);
    rpc.start(this, headers);
    rpc.request(waiting.length() + 1);
    rpc.sendMessage(request);
    rpc.halfClose();
  }

  /** Ends the calls whose deadline has passed, and sets the timer to the next deadline. */
  private void expire() {
    Deadline next = null;
    for (int index = 0; index < waiting.length(); index++) {
      QueuedCall call = waiting.get(index);
      if (call != null && call.deadline().isExpired()) {
        finish(
            index, it -> it.onFailure(Status.DEADLINE_EXCEEDED, new Metadata(), /* sent= */ true));
      } else if (call != null) {
        next = next == null ? call.deadline() : next.minimum(call.deadline());
      }
    }

    if (next != null) {
      timer = Threads.schedule(this::expire, next.timeRemaining(TimeUnit.NANOSECONDS));
    }
  }

  private void finish(int index, Consumer<Listener> outcome) {
    QueuedCall call =
        index >= 0 && index < waiting.length() ? waiting.getAndSet(index, null) : null;
    if (call != null) {
      outcome.accept(call.listener());
    }
  }

  @Override
  public void onHeaders(Metadata headers) {
    transport.router().observeEpoch(headers);
  }

  @Override
  public void onMessage(PipelineResponse message) {
    Threads.markResponseThread();
    hasResults = true;
    for (PipelinedResult result : message.getResultsList()) {
      if (result.hasResponse()) {
        finish(result.getIndex(), it -> it.onResponse(result.getResponse()));
      } else if (result.hasStatus()) {
        finish(result.getIndex(), it -> it.onError(result.getStatus()));
      } else if (result.hasDeclined()) {
        finish(result.getIndex(), Listener::onDeclined);
      }
    }
  }

  @Override
  public void onClose(Status status, Metadata trailers) {
    Future<?> current = timer;
    if (current != null) {
      current.cancel(false);
    }

    Consumer<Listener> outcome;
    if (hasResults || status.isOk()) {
      outcome = it -> it.onFailure(NO_RESULT, new Metadata(), /* sent= */ true);
    } else if (Errors.mayBeTransport(status.getCode())) {
      outcome = it -> it.onFailure(status, trailers, sendDetector.isSent());
    } else {
      // The RPC was rejected, so no call has started.
      node.pipeline.pause();
      outcome = Listener::onDeclined;
    }

    for (int index = 0; index < waiting.length(); index++) {
      finish(index, outcome);
    }
  }
}
