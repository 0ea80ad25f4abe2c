package io.github.kvstore.client;

import io.github.kvstore.v1.CountRequest;
import io.github.kvstore.v1.GetLeaseRequest;
import io.github.kvstore.v1.GetRequest;
import io.github.kvstore.v1.GrantLeaseRequest;
import io.github.kvstore.v1.ListLeasesRequest;
import io.github.kvstore.v1.Operation;
import io.github.kvstore.v1.PatchRequest;
import io.github.kvstore.v1.PutRequest;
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
  private static final int REQUIRED = 3;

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
  private volatile boolean passed;

  VersionCheck(Transport transport) {
    this.transport = transport;
  }

  boolean hasPassed() {
    return passed;
  }

  CompletableFuture<Void> check(Object request, Duration timeout) {
    if (passed || !isNeeded(request)) {
      return CompletableFuture.completedFuture(null);
    }
    var result = new CompletableFuture<Void>();
    long now = System.nanoTime();
    poll(result, now + timeout.toNanos(), now + Math.min(MAX_WAIT, timeout.toNanos() / 2));
    return result;
  }

  private void poll(CompletableFuture<Void> result, long deadline, long lastPoll) {
    Duration remaining = Duration.ofNanos(deadline - System.nanoTime());
    transport
        .invokeWithFailoverLimit(transport.calls().ring(), remaining)
        .whenComplete(
            (ring, error) -> {
              int version = error == null ? ring.getClusterVersion() : 0;
              if (error instanceof KvException e && e.code() != Code.UNIMPLEMENTED) {
                result.completeExceptionally(e);
              } else if (version >= REQUIRED) {
                passed = true;
                result.complete(null);
              } else if (lastPoll - System.nanoTime() < INTERVAL) {
                result.completeExceptionally(unsupported(version));
              } else if (!result.isDone()) {
                Threads.schedule(() -> poll(result, deadline, lastPoll), INTERVAL);
              }
            });
  }

  private static KvException unsupported(int version) {
    return new UnsupportedException(
        Code.FAILED_PRECONDITION,
        "FAILED_PRECONDITION",
        "this call needs cluster version "
            + REQUIRED
            + ", but the cluster reports version "
            + version
            + "; update all nodes and run `kvstore cluster upgrade`",
        Map.of());
  }

  static boolean isNeeded(Object request) {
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
