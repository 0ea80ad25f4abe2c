package io.github.kvstore.client;

import io.github.kvstore.v1.AggregateRequest;
import io.github.kvstore.v1.BatchPutRequest;
import io.github.kvstore.v1.CountRequest;
import io.github.kvstore.v1.CreateIndexRequest;
import io.github.kvstore.v1.DeleteRangeRequest;
import io.github.kvstore.v1.DeleteRequest;
import io.github.kvstore.v1.GetLeaseRequest;
import io.github.kvstore.v1.GetRequest;
import io.github.kvstore.v1.GrantLeaseRequest;
import io.github.kvstore.v1.ListLeasesRequest;
import io.github.kvstore.v1.Operation;
import io.github.kvstore.v1.PatchRequest;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.QueryRequest;
import io.github.kvstore.v1.RangeRequest;
import io.github.kvstore.v1.RenewLeasesRequest;
import io.github.kvstore.v1.RevokeLeaseRequest;
import io.github.kvstore.v1.ScanRequest;
import io.github.kvstore.v1.TouchRequest;
import io.github.kvstore.v1.TxnRequest;
import io.github.kvstore.v1.WatchRequest;
import io.grpc.Status.Code;
import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/**
 * Keeps requests from a cluster that is too old for them. The server cannot reject such requests,
 * because older nodes ignore unknown fields. Only success is cached, so that an upgrade takes
 * effect.
 */
final class VersionCheck {
  private static final int DOCUMENTS_VERSION = 3;
  private static final int HISTORY_VERSION = 6;
  private static final int MULTI_TENANCY_VERSION = 6;
  private static final int PAST_READS_VERSION = 7;
  private static final int IF_EXISTS_VERSION = 7;

  // A node that has just started may briefly report a lower version.
  private static final long MAX_WAIT = TimeUnit.SECONDS.toNanos(3);
  private static final long INTERVAL = TimeUnit.MILLISECONDS.toNanos(100);

  private static final Set<Class<?>> NEW_REQUESTS =
      Set.of(
          TouchRequest.class,
          PatchRequest.class,
          CountRequest.class,
          GrantLeaseRequest.class,
          RenewLeasesRequest.class,
          RevokeLeaseRequest.class,
          GetLeaseRequest.class,
          ListLeasesRequest.class);

  private final Transport transport;
  private volatile int clusterVersion; // from the last successful check, or 0

  VersionCheck(Transport transport) {
    this.transport = transport;
  }

  boolean hasPassed() {
    return clusterVersion >= DOCUMENTS_VERSION;
  }

  CompletableFuture<Void> check(Object request, Duration timeout) {
    int required = requiredVersion(request);
    if (clusterVersion >= required) {
      return CompletableFuture.completedFuture(null);
    }
    var result = new CompletableFuture<Void>();
    long now = System.nanoTime();
    poll(
        result, required, now + timeout.toNanos(), now + Math.min(MAX_WAIT, timeout.toNanos() / 2));
    return result;
  }

  private void poll(CompletableFuture<Void> result, int required, long deadline, long lastPoll) {
    Duration remaining = Duration.ofNanos(deadline - System.nanoTime());
    transport
        .invokeWithFailoverLimit(transport.calls().ring(), remaining)
        .whenComplete((ring, error) -> {
          int version = error == null ? ring.getClusterVersion() : 0;
          if (error instanceof KvException e && e.code() != Code.UNIMPLEMENTED) {
            result.completeExceptionally(e);
          } else if (version >= required) {
            clusterVersion = version;
            result.complete(null);
          } else if (lastPoll - System.nanoTime() < INTERVAL) {
            result.completeExceptionally(unsupported(required, version));
          } else if (!result.isDone()) {
            Threads.schedule(() -> poll(result, required, deadline, lastPoll), INTERVAL);
          }
        });
  }

  private static KvException unsupported(int required, int version) {
    return new UnsupportedException(
        Code.FAILED_PRECONDITION,
        "FAILED_PRECONDITION",
        "this call needs cluster version "
            + required
            + ", but the cluster reports version "
            + version
            + "; update all nodes and run `kvstore cluster upgrade`",
        Map.of());
  }

  /** Returns 0 if the request needs no check. */
  private static int requiredVersion(Object request) {
    if (HistoryCalls.needsPastReadsVersion(request)) {
      return PAST_READS_VERSION;
    }
    if (request instanceof PutRequest put && put.getIfExists()) {
      return IF_EXISTS_VERSION;
    }
    if (hasComment(request) || HistoryCalls.isRead(request) || HistoryCalls.isWrite(request)) {
      return HISTORY_VERSION;
    }
    if (needsMultiTenancyVersion(request)) {
      return MULTI_TENANCY_VERSION;
    }
    return needsDocumentsVersion(request) ? DOCUMENTS_VERSION : 0;
  }

  private static boolean needsMultiTenancyVersion(Object request) {
    if (request instanceof QueryRequest query) {
      return query.getAsTimeCount() > 0
          || query.getMembershipList().stream().anyMatch(test -> test.hasContainsAny());
    }
    return request instanceof AggregateRequest
        || (request instanceof CreateIndexRequest index && !index.getPattern().isEmpty());
  }

  private static boolean hasComment(Object request) {
    return (request instanceof PutRequest put && put.hasComment())
        || (request instanceof DeleteRequest delete && delete.hasComment())
        || (request instanceof PatchRequest patch && patch.hasComment())
        || (request instanceof BatchPutRequest batch && batch.hasComment())
        || (request instanceof TxnRequest txn && txn.hasComment())
        || (request instanceof DeleteRangeRequest range && range.hasComment());
  }

  private static boolean needsDocumentsVersion(Object request) {
    if (request instanceof GetRequest get) {
      return get.hasPointer();
    }
    if (request instanceof PutRequest put) {
      return put.getKeepTtl() || put.hasLease();
    }
    if (request instanceof RangeRequest range) {
      return range.getFilterCount() + range.getFieldsCount() > 0 || !range.getDelimiter().isEmpty();
    }
    if (request instanceof ScanRequest scan) {
      return scan.getFilterCount() + scan.getFieldsCount() > 0;
    }
    if (request instanceof WatchRequest watch) {
      return watch.getFilterCount() + watch.getFieldsCount() > 0;
    }
    if (request instanceof TxnRequest txn) {
      return txn.getConditionsList().stream().anyMatch(test -> test.hasField() || test.hasLease())
          || txn.getOperationsList().stream().anyMatch(VersionCheck::isNew)
          || txn.getOtherwiseList().stream().anyMatch(VersionCheck::isNew);
    }
    return NEW_REQUESTS.contains(request.getClass());
  }

  private static boolean isNew(Operation op) {
    return op.hasPatch()
        || op.hasTouch()
        || op.getPut().getKeepTtl()
        || op.getPut().hasLease()
        || op.getAdd().hasPointer()
        || op.getAdd().hasTtl();
  }
}
