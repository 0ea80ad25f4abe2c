package io.github.kvstore.client;

import io.github.kvstore.v1.PurgeHistoryResponse;
import java.util.concurrent.CancellationException;
import java.util.function.BooleanSupplier;

/** Purges the history of a prefix on the calling thread, with one call per page. */
record PrefixPurge(AsyncKvClient client, BooleanSupplier cancelled) {
  long purge(String prefix) {
    if (Checks.prefix(prefix).isEmpty()) {
      throw Errors.invalid(
          "INVALID_REQUEST",
          "the prefix is empty; use purgeAllHistory to purge the history of every key");
    }
    return purgePages(prefix);
  }

  long purgeAll() {
    return purgePages("");
  }

  private long purgePages(String prefix) {
    long purged = 0;
    String token = "";
    do {
      if (cancelled.getAsBoolean()) {
        throw new CancellationException();
      }

      PurgeHistoryResponse page =
          client.transport.execute(HistoryCalls.purgePage(prefix, token), client.timeout);
      purged += Integer.toUnsignedLong(page.getPurged());
      token = page.getNextPageToken();
    } while (!token.isEmpty());
    return purged;
  }
}
