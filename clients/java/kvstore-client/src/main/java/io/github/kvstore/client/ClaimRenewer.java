package io.github.kvstore.client;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.stream.Gatherers;

/**
 * Renews the claims of a worker after each third of their TTL, and cancels the handlers of lost
 * claims. Renewals run on the timer, so busy handlers cannot delay them. Thread-safe.
 */
final class ClaimRenewer implements AutoCloseable {
  private final Map<String, RunningJob> byClaim = new ConcurrentHashMap<>();
  private final Worker worker;
  private final Transport transport;
  private final Duration ttl;
  private final Duration interval;
  private final Runnable unregister;
  private Future<?> timer; // guarded by this
  private boolean closed; // guarded by this

  ClaimRenewer(Worker worker, Duration ttl) {
    this.worker = worker;
    this.transport = worker.transport;
    this.ttl = ttl;
    this.interval = ttl.dividedBy(3);
    // A closed client can neither renew nor finish the jobs.
    this.unregister =
        transport.onClose(() -> byClaim.values().forEach(running -> running.call.cancel()));
    schedule();
  }

  void add(RunningJob running) {
    transport.runningJobs().add(running);
    byClaim.put(running.job.claim(), running);
    if (transport.isClosed()) {
      running.call.cancel();
    }
  }

  void remove(RunningJob running) {
    byClaim.remove(running.job.claim());
    transport.runningJobs().remove(running);
  }

  @Override
  public synchronized void close() {
    closed = true;
    timer.cancel(false);
    unregister.run();
  }

  private synchronized void schedule() {
    if (!closed) {
      timer = transport.schedule(this::renewAll, interval.toNanos());
    }
  }

  private void renewAll() {
    schedule();
    byClaim.values().stream()
        .filter(running -> !running.isFinished() && !running.call.isCancelled())
        .map(running -> running.job.claim())
        .gather(Gatherers.windowFixed(QueueCalls.MAX_CLAIMS))
        .forEach(this::renew);
  }

  private void renew(List<String> claims) {
    transport
        .invoke(QueueCalls.renew(claims, ttl), interval)
        .whenCompleteAsync(
            (response, error) -> {
              if (error != null) {
                worker.warn("cannot renew the claims of the running jobs", error);
                return;
              }
              for (String claim : response.getLostList()) {
                RunningJob running = byClaim.get(claim);
                if (running != null) {
                  running.claimEnded();
                }
              }
            },
            Threads.POOL);
  }
}
