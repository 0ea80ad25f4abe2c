package io.github.kvstore.client;

import io.github.kvstore.v1.OperationResult;
import io.github.kvstore.v1.TxnResponse;
import java.util.AbstractList;
import java.util.List;
import java.util.RandomAccess;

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
        new ResultList(response.getResultsList(), json));
  }

  /** Returns the ids of the enqueued jobs, in the order of their operations. */
  public List<String> jobIds() {
    return results instanceof ResultList list ? list.jobIds : List.of();
  }

  /** Carries the job ids, because another component would break applications' record patterns. */
  private static final class ResultList extends AbstractList<OpResult> implements RandomAccess {
    private final List<OpResult> results;
    private final List<String> jobIds;

    ResultList(List<OperationResult> messages, Json json) {
      results = messages.stream().map(result -> OpResult.of(result, json)).toList();
      jobIds =
          messages.stream()
              .filter(OperationResult::hasEnqueue)
              .map(result -> result.getEnqueue().getId())
              .toList();
    }

    @Override
    public OpResult get(int index) {
      return results.get(index);
    }

    @Override
    public int size() {
      return results.size();
    }
  }
}
