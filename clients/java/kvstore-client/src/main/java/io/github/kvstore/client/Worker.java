package io.github.kvstore.client;

import java.util.List;
import java.util.Objects;
import java.util.concurrent.CancellationException;
import java.util.concurrent.Semaphore;
import java.util.stream.Stream;

/**
 * The worker loop of a queue; see {@link KvClient#work(String, JobHandler)}.
 *
 * <p>The worker claims a job for each idle handler, and renews the claims while the handlers run.
 * It finishes a job if the handler succeeds, and fails the job otherwise. If a claim is lost, the
 * worker cancels the handler and leaves the job to its new owner.
 */
public final class Worker extends BackgroundLoop {
  /** Limits the search for a permanent error, because a chain of causes can be circular. */
  private static final int MAX_CAUSES = 32;

  private final String queue;
  private final WorkOptions options;
  private final HandlerCall.Starter<Job> handler;
  private final Semaphore idle;

  private Worker(
      AsyncKvClient client, String queue, WorkOptions options, HandlerCall.Starter<Job> handler) {
    super(client, "the worker of the queue \"" + queue + "\"");
    this.queue = QueueCalls.name(queue);
    this.options = options;
    this.handler = handler;
    this.idle = new Semaphore(options.concurrency);
  }

  static Worker start(
      AsyncKvClient client, String queue, WorkOptions options, HandlerCall.Starter<Job> handler) {
    var worker = new Worker(client, queue, options, handler);
    worker.start();
    return worker;
  }

  @Override
  void run() {
    try (var renewer = new ClaimRenewer(this, options.ttl)) {
      try {
        while (!stop.isDone()) {
          // Waits for an idle handler. Only this thread takes permits, so the permit stays
          // available.
          idle.acquireUninterruptibly();
          idle.release();
          retry(this::claim, stop).forEach(job -> dispatch(job, renewer));
        }
      } catch (CancellationException _) {
        // The worker was stopped while it waited for jobs.
      } finally {
        idle.acquireUninterruptibly(options.concurrency);
      }
    }
  }

  private List<Job> claim() {
    int limit = Math.min(idle.availablePermits(), QueueCalls.MAX_CLAIMS);
    var request = ClaimOptions.defaults().withLimit(limit).withTtl(options.ttl).withWait(POLL_TIME);
    return call(QueueCalls.claimJobs(queue, request, transport.json()), stop);
  }

  private void dispatch(Job job, ClaimRenewer renewer) {
    var running = new RunningJob(job, new HandlerCall(this));
    renewer.add(running);
    handler.start(job, running.call);

    idle.acquireUninterruptibly();
    running
        .call
        .outcome
        .thenAcceptAsync(error -> report(running, error), Threads.POOL)
        .whenComplete((_, _) -> {
          renewer.remove(running);
          idle.release();
        });
  }

  /** Finishes or fails a job whose handler has ended. The error is null after a success. */
  private void report(RunningJob running, Throwable error) {
    Job job = running.job;
    if (running.call.isCancelled()) {
      warn("the claim of " + job + " was lost, so its handler was cancelled", error);
      return;
    }
    if (error != null) {
      warn("the handler of " + job + " failed", error);
    }

    running.awaitCommits();
    if (running.isFinished()) {
      return;
    }

    try {
      if (error == null) {
        call(transport.calls().txn(Txn.create().then(Op.finish(job))));
      } else {
        String text = Objects.requireNonNullElseGet(error.getMessage(), error::toString);
        call(QueueCalls.fail(job.claim(), text, isPermanent(error)));
      }
    } catch (ClaimLostException _) {
      warn("the claim of " + job + " has ended, so another worker may have the job", null);
    } catch (RuntimeException e) {
      warn("cannot finish or fail " + job + ", which returns when its claim expires", e);
    }
  }

  private static boolean isPermanent(Throwable error) {
    return Stream.iterate(error, Objects::nonNull, Throwable::getCause)
        .limit(MAX_CAUSES)
        .anyMatch(PermanentJobException.class::isInstance);
  }
}
