package io.github.kvstore.client;

import io.github.kvstore.v1.TxnResponse;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;

/** A job that a worker is handling, with the transactions that try to finish it. Thread-safe. */
final class RunningJob {
  final Job job;
  final HandlerCall call;
  private final Queue<CompletableFuture<?>> commits = new ConcurrentLinkedQueue<>();

  RunningJob(Job job, HandlerCall call) {
    this.job = job;
    this.call = call;
  }

  void addCommit(CompletableFuture<?> response) {
    commits.removeIf(RunningJob::hasFailed);
    commits.add(response);
  }

  /** Waits for the transactions in flight, because the worker's own finish could make them fail. */
  void awaitCommits() {
    commits.forEach(commit -> commit.exceptionally(_ -> null).join());
  }

  boolean isFinished() {
    return commits.stream().anyMatch(commit -> commit.isDone() && !hasFailed(commit));
  }

  /**
   * Cancels the handler, unless its own transaction may have ended the claim. If that transaction
   * fails, the next renewal reports the loss again.
   */
  void claimEnded() {
    if (commits.stream().allMatch(RunningJob::hasFailed)) {
      call.cancel();
    }
  }

  private static boolean hasFailed(CompletableFuture<?> commit) {
    return commit.isDone()
        && (commit.isCompletedExceptionally() || !((TxnResponse) commit.join()).getSucceeded());
  }
}
