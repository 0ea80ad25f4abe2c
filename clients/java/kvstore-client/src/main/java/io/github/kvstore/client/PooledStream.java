package io.github.kvstore.client;

import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.Context;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.SynchronizationContext;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/**
 * A streaming call on a connection of a {@link StreamPool}.
 *
 * <p>gRPC silently queues streams beyond the server's limit, and does not expose that limit. This
 * call therefore holds back its messages until the HTTP/2 stream is open, and moves to another
 * connection if the stream does not open on a ready connection.
 */
final class PooledStream<Q, R> extends ClientCall<Q, R> {
  /** A local trailer that marks a stream that never opened. */
  static final Metadata.Key<String> UNSENT =
      Metadata.Key.of("kvstore-client-unsent", Metadata.ASCII_STRING_MARSHALLER);

  private static final long CHECK_INTERVAL = TimeUnit.MILLISECONDS.toNanos(100);

  /** Counting checks instead of time keeps a GC pause from looking like a stream limit. */
  private static final int CHECKS_BEFORE_MOVING = 5;

  private final Node node;
  private final MethodDescriptor<Q, R> method;
  private final boolean canFailOver;
  private final Context context = Context.current().fork();

  // Serializes all access to the fields below, without blocking the event loop.
  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> abort(error));
  private final List<Consumer<ClientCall<Q, R>>> heldBack = new ArrayList<>();
  private Listener<R> listener;
  private Metadata headers;
  private volatile Attempt current;
  private boolean finished;

  PooledStream(Node node, MethodDescriptor<Q, R> method, boolean canFailOver) {
    this.node = node;
    this.canFailOver = canFailOver;
    // Only for this type does gRPC flush the headers at once and report the open stream by onReady.
    this.method = method.toBuilder().setType(MethodDescriptor.MethodType.BIDI_STREAMING).build();
  }

  @Override
  public void start(Listener<R> listener, Metadata headers) {
    serial.execute(() -> {
      this.listener = listener;
      this.headers = headers;
      connect();
    });
  }

  @Override
  public void request(int count) {
    whenOpen(call -> call.request(count));
  }

  @Override
  public void sendMessage(Q message) {
    whenOpen(call -> call.sendMessage(message));
  }

  @Override
  public void halfClose() {
    whenOpen(ClientCall::halfClose);
  }

  @Override
  public boolean isReady() {
    Attempt attempt = current;
    return attempt != null && attempt.open && attempt.call.isReady();
  }

  @Override
  public void cancel(String message, Throwable cause) {
    serial.execute(
        () -> finish(Status.CANCELLED.withDescription(message).withCause(cause), new Metadata()));
  }

  private void abort(Throwable error) {
    cancel("the stream failed in the client", error);
  }

  private void whenOpen(Consumer<ClientCall<Q, R>> action) {
    serial.execute(() -> {
      if (current != null && current.open) {
        action.accept(current.call);
      } else if (!finished) {
        heldBack.add(action);
      }
    });
  }

  private void connect() {
    current = new Attempt(node.streams.acquire());
    context.run(current::start);
  }

  private void finish(Status status, Metadata trailers) {
    if (finished || listener == null) {
      return;
    }
    finished = true;
    heldBack.clear();
    trailers.discardAll(UNSENT);
    if (current == null || !current.open) {
      trailers.put(UNSENT, "");
    }
    try {
      if (current != null) {
        current.abandon();
      }
    } finally {
      listener.onClose(status, trailers);
    }
  }

  private final class Attempt extends Listener<R> {
    private final StreamPool.Member member;
    private final long started = System.nanoTime();
    private ClientCall<Q, R> call;
    private volatile boolean open;

    Attempt(StreamPool.Member member) {
      this.member = member;
    }

    void start() {
      Metadata all = node.headers();
      all.merge(headers);
      call = member.connection.newCall(method, CallOptions.DEFAULT);
      call.start(this, all);
      checkLater(0);
    }

    void abandon() {
      current = null;
      member.assigned.decrementAndGet();
      if (open) {
        member.open.decrementAndGet();
      }
      if (call != null) {
        call.cancel("the stream was closed", null);
      }
    }

    private void checkLater(int stalledChecks) {
      Threads.schedule(() -> ifCurrent(() -> check(stalledChecks + 1)), CHECK_INTERVAL);
    }

    private void check(int stalledChecks) {
      if (open) {
        return;
      }
      int streams = member.open.get();
      boolean connected = member.connection.isReady();
      boolean overdue = System.nanoTime() - started > Connection.CONNECT_TIMEOUT.toNanos();
      if (!connected && overdue && canFailOver) {
        cancel("the connection attempt to " + node + " timed out", null);
      } else if (!connected || streams == 0) {
        checkLater(0);
      } else if (stalledChecks < CHECKS_BEFORE_MOVING) {
        checkLater(stalledChecks);
      } else {
        node.streams.lowerLimit(streams);
        abandon();
        connect();
      }
    }

    private void ifCurrent(Runnable task) {
      serial.execute(() -> {
        if (current == this) {
          task.run();
        }
      });
    }

    @Override
    public void onReady() {
      ifCurrent(() -> {
        if (!open) {
          open = true;
          member.open.incrementAndGet();
          heldBack.forEach(action -> action.accept(call));
          heldBack.clear();
        }
        listener.onReady();
      });
    }

    @Override
    public void onHeaders(Metadata received) {
      Threads.markResponseThread();
      ifCurrent(() -> listener.onHeaders(received));
    }

    @Override
    public void onMessage(R message) {
      ifCurrent(() -> listener.onMessage(message));
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      ifCurrent(() -> finish(status, trailers));
    }
  }
}
