package io.github.kvstore.client;

import io.github.kvstore.v1.Operation;
import io.github.kvstore.v1.TxnRequest;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** Links a client's transactions to the jobs that its workers are handling. Thread-safe. */
final class RunningJobs {
  private final Map<String, RunningJob> byClaim = new ConcurrentHashMap<>();

  void add(RunningJob running) {
    byClaim.put(running.job.claim(), running);
  }

  void remove(RunningJob running) {
    byClaim.remove(running.job.claim());
  }

  /** Records a request that finishes running jobs, before the request is sent. */
  void observe(Object request, CompletableFuture<?> response) {
    if (request instanceof TxnRequest txn) {
      for (Operation op : txn.getOperationsList()) {
        RunningJob running = op.hasFinish() ? byClaim.get(op.getFinish().getClaim()) : null;
        if (running != null) {
          running.addCommit(response);
        }
      }
    }
  }
}
