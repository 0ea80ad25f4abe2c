package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** Counts the conflicts of each key over the runs of a transaction. */
final class Conflicts {
  private static final int NAMED_KEYS_MAX = 5;

  private final Map<String, Integer> counts = new LinkedHashMap<>();

  void add(String key) {
    counts.merge(key, 1, Integer::sum);
  }

  /** Reports a timeout after a conflict as the contention that caused it. */
  RuntimeException explain(KvException error) {
    return error instanceof DeadlineExceededException && !counts.isEmpty() ? giveUp() : error;
  }

  KvException giveUp() {
    List<String> keys =
        counts.keySet().stream()
            .sorted(Comparator.comparing(counts::get, Comparator.reverseOrder()))
            .limit(NAMED_KEYS_MAX)
            .toList();
    String message =
        "the transaction kept conflicting on "
            + keys
            + " until its deadline, so nothing was written;"
            + " use add for a busy counter, or a longer timeout";
    return new VersionMismatchException(
        Code.ABORTED,
        "VERSION_MISMATCH",
        message,
        keys.isEmpty() ? Map.of() : Map.of("key", keys.getFirst()));
  }
}
