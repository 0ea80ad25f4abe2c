package io.github.kvstore.client;

import io.github.kvstore.v1.OperationResult;
import java.util.Optional;

/**
 * The result of an {@link Op}. Components that do not apply are 0, false or empty.
 *
 * @param version the key's version after a put, add, patch or touch
 * @param deleted whether a delete found the key
 * @param entry the entry that a get found
 * @param sum the result of an add
 */
public record OpResult(long version, boolean deleted, Optional<Entry> entry, long sum) {
  static OpResult of(OperationResult result, Json json) {
    long version =
        switch (result.getKindCase()) {
          case PUT -> result.getPut().getVersion();
          case ADD -> result.getAdd().getVersion();
          case PATCH -> result.getPatch().getVersion();
          case TOUCH -> result.getTouch().getVersion();
          default -> 0;
        };
    Optional<Entry> entry =
        result.getGet().hasItem()
            ? Optional.of(new Entry(result.getGet().getItem(), json))
            : Optional.empty();
    return new OpResult(version, result.getDelete().getDeleted(), entry, result.getAdd().getSum());
  }
}
