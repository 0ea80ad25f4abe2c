package io.github.kvstore.client;

import io.github.kvstore.v1.TxnRequest;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;

/**
 * An immutable conditional transaction, whose keys may be in different shards.
 *
 * <pre>{@code
 * client.txn(Txn.create().when(Condition.absent("a")).then(Op.put("a", 1)).otherwise(Op.get("a")));
 * }</pre>
 */
public final class Txn {
  private final List<Condition> conditions;
  private final List<Op> operations;
  private final List<Op> otherwise;
  private final String requestId;
  private final String comment;

  private Txn(
      List<Condition> conditions,
      List<Op> operations,
      List<Op> otherwise,
      String requestId,
      String comment) {
    this.conditions = conditions;
    this.operations = operations;
    this.otherwise = otherwise;
    this.requestId = requestId;
    this.comment = comment;
  }

  /** Returns an empty transaction. */
  public static Txn create() {
    return new Txn(List.of(), List.of(), List.of(), null, null);
  }

  /** Returns a copy with further conditions, all of which must hold. */
  public Txn when(Condition... added) {
    return new Txn(concat(conditions, added), operations, otherwise, requestId, comment);
  }

  /** Returns a copy with further operations that run if all conditions hold. */
  public Txn then(Op... added) {
    return new Txn(conditions, concat(operations, added), otherwise, requestId, comment);
  }

  /** Returns a copy with further operations that run if a condition fails. */
  public Txn otherwise(Op... added) {
    return new Txn(conditions, operations, concat(otherwise, added), requestId, comment);
  }

  /** Returns a copy with a comment; see {@link PutOptions#withComment}. */
  public Txn withComment(String comment) {
    return new Txn(conditions, operations, otherwise, requestId, Checks.comment(comment));
  }

  /** Returns a copy with an idempotency key. By default, each call generates a random id. */
  public Txn withRequestId(String requestId) {
    return new Txn(
        conditions, operations, otherwise, Objects.requireNonNull(requestId, "requestId"), comment);
  }

  TxnRequest toProto(Json json) {
    var request = TxnRequest.newBuilder().setRequestId(Checks.requestId(requestId));
    Map<String, Entry> unchanged = new HashMap<>();
    for (Condition condition : conditions) {
      request.addConditions(condition.toProto(json));
      if (condition.entry != null) {
        unchanged.put(condition.entry.key(), condition.entry);
      }
    }

    operations.forEach(op -> request.addOperations(op.toProto(json, unchanged)));
    otherwise.forEach(op -> request.addOtherwise(op.toProto(json)));
    if (comment != null) {
      request.setComment(comment);
    }
    return request.build();
  }

  private static <T> List<T> concat(List<T> first, T[] second) {
    return Stream.concat(first.stream(), Stream.of(second)).toList();
  }
}
