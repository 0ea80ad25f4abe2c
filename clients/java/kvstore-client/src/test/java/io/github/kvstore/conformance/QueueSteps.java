package io.github.kvstore.conformance;

import static io.github.kvstore.conformance.Steps.await;

import com.fasterxml.jackson.databind.JsonNode;
import io.github.kvstore.client.AsyncKvClient;
import io.github.kvstore.client.ClaimOptions;
import io.github.kvstore.client.Job;
import io.github.kvstore.client.JsonText;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.PermanentJobException;
import io.github.kvstore.client.QueueInfo;
import io.github.kvstore.client.Transaction;
import io.github.kvstore.client.Worker;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import java.util.function.Function;

/** Performs the suite's queue steps, with blocking calls or with futures. */
final class QueueSteps {
  private final KvClient client;
  private final AsyncKvClient async;
  private final boolean blocking;

  QueueSteps(KvClient client, boolean blocking) {
    this.client = client;
    this.async = client.async();
    this.blocking = blocking;
  }

  Map<String, ?> perform(String op, Fields step) {
    return switch (op) {
      case "enqueue" -> Map.of("id", enqueue(step));
      case "claim_jobs" -> jobs(claim(step));
      case "renew_claims" -> Map.of("lost", renew(step));
      case "fail_job" -> Map.of("dead", fail(step));
      case "retry_dead_jobs" -> Map.of("retried", retryDead(step));
      case "list_queues" -> queue(step.text("queue"));
      case "work" -> jobs(work(step));
      default -> throw new AssertionError("unknown step " + op);
    };
  }

  private String enqueue(Fields step) {
    String queue = step.text("queue");
    var value = new JsonText(step.text("value"));
    var options = Arguments.enqueueOptions(step);
    return blocking
        ? client.enqueue(queue, value, options)
        : await(async.enqueue(queue, value, options));
  }

  private List<Job> claim(Fields step) {
    String queue = step.text("queue");
    var options = ClaimOptions.defaults();
    options = step.apply(options, "limit", JsonNode::intValue, ClaimOptions::withLimit);
    options = step.apply(options, "ttl", Arguments::seconds, ClaimOptions::withTtl);
    options = step.apply(options, "wait", Arguments::seconds, ClaimOptions::withWait);
    return blocking ? client.claimJobs(queue, options) : await(async.claimJobs(queue, options));
  }

  private List<String> renew(Fields step) {
    List<String> claims = step.list("claims", JsonNode::textValue);
    if (!step.has("ttl")) {
      return blocking ? client.renewClaims(claims) : await(async.renewClaims(claims));
    }
    Duration ttl = Arguments.seconds(step.take("ttl"));
    return blocking ? client.renewClaims(claims, ttl) : await(async.renewClaims(claims, ttl));
  }

  private boolean fail(Fields step) {
    String claim = step.text("claim");
    String error = step.text("message");
    if (step.flag("permanent")) {
      return blocking
          ? client.failJobPermanently(claim, error)
          : await(async.failJobPermanently(claim, error));
    }
    return blocking ? client.failJob(claim, error) : await(async.failJob(claim, error));
  }

  private long retryDead(Fields step) {
    String queue = step.text("queue");
    List<String> ids = step.list("ids", JsonNode::textValue);
    if (ids.isEmpty()) {
      return blocking ? client.retryDeadJobs(queue) : await(async.retryDeadJobs(queue));
    }
    return blocking ? client.retryDeadJobs(queue, ids) : await(async.retryDeadJobs(queue, ids));
  }

  private Map<String, ?> queue(String name) {
    QueueInfo queue = blocking ? client.getQueue(name) : await(async.getQueue(name));
    return Map.of(
        "name",
        queue.name(),
        "due",
        queue.due(),
        "claimed",
        queue.claimed(),
        "delayed",
        queue.delayed(),
        "dead",
        queue.dead());
  }

  private List<Job> work(Fields step) {
    String queue = step.text("queue");
    long calls = step.number("calls");
    long failures = step.number("failures");
    boolean permanent = step.flag("permanent");
    String counter = step.has("counter") ? step.text("counter") : null;

    List<Job> received = new CopyOnWriteArrayList<>();
    var started = new CompletableFuture<Worker>();
    Consumer<Job> receive =
        job -> {
          received.add(job);
          if (received.size() == calls) {
            started.join().close();
          }
          if (job.deliveries() <= failures) {
            throw permanent
                ? new PermanentJobException("failed")
                : new IllegalStateException("failed");
          }
        };

    Worker worker =
        blocking
            ? client.work(
                queue,
                job -> {
                  receive.accept(job);
                  if (counter != null) {
                    client.transact(count(job, counter));
                  }
                })
            : async.work(
                queue,
                job -> {
                  receive.accept(job);
                  return counter == null
                      ? CompletableFuture.completedFuture(null)
                      : async.transact(count(job, counter));
                });
    try (worker) {
      started.complete(worker);
      await(worker.done());
    }
    return received;
  }

  private static Function<Transaction, Void> count(Job job, String counter) {
    return transaction -> {
      transaction.add(counter, 1);
      transaction.finish(job);
      return null;
    };
  }

  private static Map<String, ?> jobs(List<Job> jobs) {
    return Map.of("items", jobs.stream().map(QueueSteps::job).toList(), "count", jobs.size());
  }

  private static Map<String, Object> job(Job job) {
    return Map.of(
        "id", job.id(),
        "value", job.text(),
        "claim", job.claim(),
        "deliveries", job.deliveries(),
        "max_deliveries", job.maxDeliveries(),
        "time_ms", job.time().toEpochMilli(),
        "last_error", job.lastError().orElse(""));
  }
}
