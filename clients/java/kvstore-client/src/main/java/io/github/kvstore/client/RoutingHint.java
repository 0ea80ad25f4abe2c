package io.github.kvstore.client;

import io.github.kvstore.v1.AggregateRequest;
import io.github.kvstore.v1.BatchGetRequest;
import io.github.kvstore.v1.BatchPutRequest;
import io.github.kvstore.v1.CountRequest;
import io.github.kvstore.v1.DeleteRangeRequest;
import io.github.kvstore.v1.DeleteRequest;
import io.github.kvstore.v1.GetRequest;
import io.github.kvstore.v1.Operation;
import io.github.kvstore.v1.PatchRequest;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.QueryRequest;
import io.github.kvstore.v1.RangeRequest;
import io.github.kvstore.v1.TouchRequest;
import io.github.kvstore.v1.TxnRequest;

/** Which node should receive a request's first attempt, and the key that selects the shard. */
record RoutingHint(Target target, String key) {
  enum Target {
    ENDPOINT,
    LEADER,
    ANY_REPLICA,
    /** The leader, unless the cluster has one shard and the client has many writes in flight. */
    LEADER_UNLESS_BUSY
  }

  private static final RoutingHint UNROUTED = new RoutingHint(Target.ENDPOINT, "");

  static RoutingHint of(Object request) {
    if (request instanceof GetRequest get) {
      return read(get.getConsistency(), get.getKey());
    }
    if (request instanceof BatchGetRequest batch && batch.getKeysCount() > 0) {
      return read(batch.getConsistency(), batch.getKeys(0));
    }
    if (request instanceof RangeRequest range) {
      return read(range.getConsistency(), lowerBound(range.getPrefix(), range.getStartKey()));
    }
    if (request instanceof QueryRequest query) {
      return read(query.getConsistency(), lowerBound(query.getPrefix(), query.getStartKey()));
    }
    if (request instanceof AggregateRequest query) {
      return read(query.getConsistency(), lowerBound(query.getPrefix(), query.getStartKey()));
    }
    if (request instanceof CountRequest count) {
      return read(count.getConsistency(), lowerBound(count.getPrefix(), count.getStartKey()));
    }
    if (request instanceof DeleteRangeRequest range) {
      // The call may need its whole timeout, of which a follower gets only half.
      return new RoutingHint(Target.LEADER, lowerBound(range.getPrefix(), range.getStartKey()));
    }
    String key = writtenKey(request);
    return key == null ? UNROUTED : new RoutingHint(Target.LEADER_UNLESS_BUSY, key);
  }

  static boolean isKeyWrite(Object request) {
    return writtenKey(request) != null;
  }

  private static RoutingHint read(io.github.kvstore.v1.Consistency consistency, String key) {
    return switch (consistency) {
      case CONSISTENCY_STALE -> UNROUTED;
      case CONSISTENCY_LEASE, CONSISTENCY_SNAPSHOT -> new RoutingHint(Target.LEADER, key);
      default -> new RoutingHint(Target.ANY_REPLICA, key);
    };
  }

  private static String lowerBound(String prefix, String start) {
    return start.startsWith(prefix) ? start : prefix;
  }

  /** Returns one key of a write, or null for other requests. */
  private static String writtenKey(Object request) {
    if (request instanceof PutRequest put) {
      return put.getKey();
    }
    if (request instanceof DeleteRequest delete) {
      return delete.getKey();
    }
    if (request instanceof TouchRequest touch) {
      return touch.getKey();
    }
    if (request instanceof PatchRequest patch) {
      return patch.getKey();
    }
    if (request instanceof BatchPutRequest batch) {
      return batch.getEntriesMap().keySet().stream().findFirst().orElse("");
    }
    return request instanceof TxnRequest txn ? firstKey(txn) : null;
  }

  private static String firstKey(TxnRequest txn) {
    if (txn.getConditionsCount() > 0) {
      return txn.getConditions(0).getKey();
    }
    for (Operation op : txn.getOperationsList()) {
      String key = keyOf(op);
      if (!key.isEmpty()) {
        return key;
      }
    }
    return "";
  }

  /** Returns "" for the operations on jobs, whose keys only the server knows. */
  private static String keyOf(Operation op) {
    return switch (op.getKindCase()) {
      case PUT -> op.getPut().getKey();
      case DELETE -> op.getDelete().getKey();
      case GET -> op.getGet().getKey();
      case ADD -> op.getAdd().getKey();
      case PATCH -> op.getPatch().getKey();
      case TOUCH -> op.getTouch().getKey();
      case ENQUEUE, FINISH, KIND_NOT_SET -> "";
    };
  }
}
