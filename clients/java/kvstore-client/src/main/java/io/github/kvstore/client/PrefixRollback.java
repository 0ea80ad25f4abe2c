package io.github.kvstore.client;

import io.github.kvstore.v1.PlanRollbackResponse;
import io.grpc.Status.Code;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.function.BooleanSupplier;

/** Plans or applies the rollback of a prefix on the calling thread, with one call per page. */
record PrefixRollback(AsyncKvClient client, BooleanSupplier cancelled) {
  /** Bounds the memory of a plan. */
  private static final int MAX_KEYS = 100_000;

  // Pages that a quota rejects are retried for about 3 s, because freed usage takes up to a second
  // to reach all shards.
  private static final int QUOTA_RETRIES = 12;
  private static final long QUOTA_RETRY_MILLIS = 250;

  RollbackPlan plan(String prefix, Instant time) {
    var pages = new ArrayList<List<RollbackStep>>();
    var unreachableKeys = new ArrayList<String>();
    var leasedKeys = new ArrayList<String>();

    boolean approximate = false;
    int keys = 0;
    String token = "";
    do {
      PlanRollbackResponse page = execute(HistoryCalls.planPage(prefix, time, token));
      keys += page.getStepsCount() + page.getUnreachableKeysCount() + page.getLeasedKeysCount();
      if (keys > MAX_KEYS) {
        throw new KvException(
            Code.FAILED_PRECONDITION,
            "FAILED_PRECONDITION",
            "the rollback plan has more than %s keys; roll back longer prefixes one by one"
                .formatted(MAX_KEYS),
            Map.of());
      }

      if (page.getStepsCount() > 0) {
        pages.add(page.getStepsList().stream().map(RollbackStep::new).toList());
      }
      unreachableKeys.addAll(page.getUnreachableKeysList());
      leasedKeys.addAll(page.getLeasedKeysList());
      approximate |= page.getApproximate();
      token = page.getNextPageToken();
    } while (!token.isEmpty());
    return new RollbackPlan(pages, unreachableKeys, leasedKeys, approximate);
  }

  int apply(RollbackPlan plan, ApplyRollbackOptions options) {
    List<String> unreachable = plan.unreachableKeys();
    if (!unreachable.isEmpty() && !options.skipUnreachable) {
      String message =
          "the history does not reach the plan's time for "
              + unreachable.size()
              + " of its keys, such as \""
              + unreachable.get(0)
              + "\"; use withSkipUnreachable to restore the other keys";
      throw new KvException(Code.FAILED_PRECONDITION, "FAILED_PRECONDITION", message, Map.of());
    }

    return applyPages(plan.pages(), options.write);
  }

  private int applyPages(List<List<RollbackStep>> pages, WriteOptions options) {
    int restored = 0;
    for (int retries = 0; ; retries++) {
      var deferred = new ArrayList<List<RollbackStep>>();
      KvException rejection = null;
      for (List<RollbackStep> page : pages) {
        try {
          restored += execute(HistoryCalls.rollbackPage(page, options));
        } catch (QuotaExceededException e) {
          deferred.add(page);
          rejection = e;
        } catch (KvException e) {
          throw withProgress(e, restored);
        }
      }

      if (rejection == null) {
        return restored;
      }
      if (restored == 0 || retries == QUOTA_RETRIES) {
        throw withProgress(rejection, restored);
      }

      pages = deferred;
      try {
        Thread.sleep(QUOTA_RETRY_MILLIS);
      } catch (InterruptedException e) {
        throw withProgress(Errors.interrupted(), restored);
      }
    }
  }

  private static KvException withProgress(KvException error, int restored) {
    var metadata = new HashMap<>(error.metadata());
    metadata.put("restored", Integer.toString(restored));

    String progress = "the rollback stopped after restoring " + restored + " of its keys: ";
    return Errors.wrap(error, progress + error.getMessage(), metadata);
  }

  private <T> T execute(Call<?, ?, T> call) {
    if (cancelled.getAsBoolean()) {
      throw new CancellationException();
    }
    return client.transport.execute(call, client.timeout);
  }
}
