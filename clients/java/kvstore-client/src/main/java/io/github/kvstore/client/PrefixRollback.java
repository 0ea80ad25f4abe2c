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

  RollbackPlan plan(String prefix, Instant time) {
    var pages = new ArrayList<List<RollbackStep>>();
    var unreachableKeys = new ArrayList<String>();
    var leasedKeys = new ArrayList<String>();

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
      token = page.getNextPageToken();
    } while (!token.isEmpty());
    return new RollbackPlan(pages, unreachableKeys, leasedKeys);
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

    int restored = 0;
    for (List<RollbackStep> page : plan.pages()) {
      try {
        restored += execute(HistoryCalls.rollbackPage(page, options.write));
      } catch (KvException e) {
        throw withProgress(e, restored);
      }
    }
    return restored;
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
