package io.github.kvstore.client;

import io.grpc.SynchronizationContext;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * Moves a session to a new stream when the client's certificate is renewed, because the node ends a
 * stream when its certificate expires. Later operations are held back until all earlier operations
 * have their responses, which preserves their order without a retry.
 */
final class RenewingSession {
  private static final System.Logger LOG = System.getLogger(RenewingSession.class.getName());

  private final SynchronizationContext serial =
      new SynchronizationContext(
          (thread, error) -> LOG.log(System.Logger.Level.ERROR, "a session failed", error));
  private final Transport transport;
  private final Duration timeout;
  private volatile SessionStream stream;
  private boolean closed;

  /**
   * The actions that wait for the new stream, which the session's window bounds. Each receives the
   * error of the opening, or null. The list is null unless the stream is being replaced.
   */
  private List<Consumer<Throwable>> heldBack;

  RenewingSession(Transport transport, Duration timeout, SessionStream stream) {
    this.transport = transport;
    this.timeout = timeout;
    this.stream = stream;
  }

  KvException operationTimedOut(boolean write) {
    return stream.operationTimedOut(write);
  }

  <R> CompletableFuture<R> send(Call<?, R, ?> call, CallHook.Trace trace) {
    long renewals = transport.security().renewals();
    var response = new CompletableFuture<R>();
    Consumer<Throwable> send =
        error ->
            forward(
                error == null ? stream.send(call, trace) : CompletableFuture.failedFuture(error),
                response);

    serial.execute(() -> {
      if (renewals > stream.renewals && heldBack == null && !closed) {
        replaceStream();
      }
      runInOrder(send);
    });
    return response;
  }

  /** Half-closes the stream after the operations that are held back. */
  CompletableFuture<Void> finish() {
    long renewals = transport.security().renewals();
    var finished = new CompletableFuture<Void>();
    serial.execute(() -> {
      closed = true;
      runInOrder(error -> forward(finishStream(renewals), finished));
    });
    return finished;
  }

  /** The end of an idle stream with a replaced certificate is not an error. */
  private CompletableFuture<Void> finishStream(long renewals) {
    CompletableFuture<Void> ended = stream.finish(timeout);
    if (renewals <= stream.renewals) {
      return ended;
    }
    return stream
        .drain()
        .thenCompose(intact -> intact ? ended.exceptionally(error -> null) : ended);
  }

  private void runInOrder(Consumer<Throwable> action) {
    if (heldBack == null) {
      action.accept(null);
    } else {
      heldBack.add(action);
    }
  }

  /** A stream that has lost operations stays, and rejects all later operations. */
  private void replaceStream() {
    heldBack = new ArrayList<>();
    stream
        .drain()
        .thenCompose(
            intact -> intact ? stream.openSuccessor() : CompletableFuture.completedFuture(stream))
        .whenComplete((next, error) -> serial.execute(() -> resume(next, error)));
  }

  private void resume(SessionStream next, Throwable error) {
    if (error == null && next != stream) {
      stream.finish(timeout);
      stream = next;
    }

    List<Consumer<Throwable>> actions = heldBack;
    heldBack = null;
    actions.forEach(action -> action.accept(error));
  }

  private static <T> void forward(CompletableFuture<T> source, CompletableFuture<T> target) {
    source.whenComplete((value, error) -> {
      if (error == null) {
        target.complete(value);
      } else {
        target.completeExceptionally(Futures.unwrap(error));
      }
    });
  }
}
