package io.github.kvstore.client;

import io.github.kvstore.v1.TxnResponse;
import java.util.List;

/**
 * The outcome of a {@link Txn}.
 *
 * @param succeeded whether all conditions held
 * @param failedConditions the zero-based indexes of the conditions that failed
 * @param results one result for each operation of the branch that ran
 */
public record TxnResult(boolean succeeded, List<Integer> failedConditions, List<OpResult> results) {
  static TxnResult of(TxnResponse response, Json json) {
    return new TxnResult(
        response.getSucceeded(),
        response.getFailedConditionsList(),
        response.getResultsList().stream().map(result -> OpResult.of(result, json)).toList());
  }
}
