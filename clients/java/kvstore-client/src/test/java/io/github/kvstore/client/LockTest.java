package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.Any;
import com.google.rpc.ErrorInfo;
import io.github.kvstore.v1.EventKind;
import io.github.kvstore.v1.PutResponse;
import io.github.kvstore.v1.RenewLeasesResponse;
import io.grpc.Status.Code;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

class LockTest extends ScriptedCluster {
  private static final LockOptions OPTIONS = LockOptions.defaults().withTtl(Duration.ofHours(1));
  private static final PutResponse STORED = PutResponse.newBuilder().setVersion(9).build();

  private void rejectPut() throws InterruptedException {
    first.puts.take().fail(Code.ABORTED, "VERSION_MISMATCH");
  }

  private KvLock acquire(LockOptions options) throws Exception {
    var lock = client.async().lock("l", options);
    first.puts.take().respond(STORED);
    return lock.get();
  }

  private int grantedTtl(LockOptions options) throws Exception {
    acquire(options).lease().close();
    return first.grantedTtls.take();
  }

  @Test
  void defaultTtlComesFromTheLatestRingResponse() throws Exception {
    first.lockTtl = "50";
    assertThat(grantedTtl(LockOptions.defaults())).isEqualTo(50);
    assertThat(grantedTtl(OPTIONS.withTtl(Duration.ofSeconds(10)))).isEqualTo(10);
    assertThat(grantedTtl(LockOptions.defaults().withValue(1))).isEqualTo(50);

    for (String invalid : new String[] {null, "", "9", "3601", "-50", "50s", "99999999999"}) {
      first.lockTtl = invalid;
      client.ring();
      assertThat(grantedTtl(LockOptions.defaults())).as("header %s", invalid).isEqualTo(10);
    }
  }

  @Test
  void changedKeyTriggersARenewalThatDecidesTheLoss() throws Exception {
    KvLock lock = acquire(OPTIONS);
    var watch = first.watches.take().send(message("t", put("l", 10)));
    var inFlight = first.renewals.take();

    // The reconnection shows that the client has received the change before the response.
    watch.send(reset("t")).drop();
    var resumed = second.watches.take();
    inFlight.respond(RenewLeasesResponse.getDefaultInstance());
    var repeated = second.renewals.take();
    assertThat(lock.lease().isLost()).isFalse();

    repeated.respond(RenewLeasesResponse.newBuilder().addEnded(lock.lease().id()).build());
    assertThat(lock.lease().lost().get()).isInstanceOf(LeaseNotFoundException.class);
    resumed.cancelled().get();
  }

  @Test
  void releaseEndsTheHoldersWatch() throws Exception {
    KvLock lock = acquire(OPTIONS);
    var watch = first.watches.take().send(message("t", put("l", 9)));

    lock.release();
    watch.cancelled().get();
    assertThat(first.renewals.queue).isEmpty();
  }

  @Test
  void holderThatMayNotWatchKeepsRenewing() throws Exception {
    KvLock lock = acquire(OPTIONS.withTtl(Duration.ofSeconds(9)));
    first.watches.take().fail(Code.PERMISSION_DENIED, "NOT_ALLOWED");

    first.renewals.take();
    assertThat(lock.lease().isLost()).isFalse();
  }

  @Test
  void waiterWarnsOnceAboutAKeyThatCannotExpire() throws Exception {
    var warnings = new CopyOnWriteArrayList<String>();
    Logger logger = Logger.getLogger(KvLock.class.getName());
    logger.setFilter(record -> !warnings.add(record.getMessage()));
    var leased = put("l", 1).toBuilder();
    leased.getItemBuilder().setLease(77);
    var expiring = put("l", 2).toBuilder();
    expiring.getItemBuilder().setTtl(60);

    try (var direct =
        FakeNodeFixture.builder(first.server.address()).executor(Runnable::run).build()) {
      direct.async().lock("l", OPTIONS);
      rejectPut();
      var watch = first.watches.take();
      watch
          .send(message("t", leased.build()))
          .send(message("t", expiring.build()))
          .send(reset("t"));
      rejectPut();
      assertThat(warnings).isEmpty();

      watch.send(message("t", put("l", 3))).send(message("t", put("l", 4))).send(reset("t"));
      first.puts.take();
      assertThat(warnings).singleElement().asString().contains("\"l\"", "has no lease");
    } finally {
      logger.setFilter(null);
    }
  }

  @Test
  void refusedConnectionsFailAnUntimedLock() {
    first.close();
    second.close();
    assertFails(client.async().lock("l"), UnavailableException.class);
  }

  @Test
  void waiterRetriesWheneverACompleteStateLacksTheKey() throws Exception {
    var lock = client.async().lock("l", OPTIONS);
    rejectPut();
    var watch = first.watches.take().send(message("t"));
    rejectPut();
    watch.send(reset("t"));
    first.puts.take().respond(STORED);
    assertThat(lock.get().token()).isEqualTo(9);
    watch.cancelled().get();
    assertThat(first.revoked).isEmpty();
  }

  @Test
  void waiterKeepsOneQueuedWatchAndSkipsStaleReleases() throws Exception {
    var lock = client.async().lock("l", OPTIONS);
    var info =
        ErrorInfo.newBuilder()
            .setDomain("kvstore")
            .setReason("VERSION_MISMATCH")
            .putMetadata("actual", "7");
    rejectPut();
    var watch = first.watches.take().send(message("t"));
    assertThat(watch.request().getQueued()).isTrue();
    first
        .puts
        .take()
        .out()
        .onError(FakeNode.error(Code.ABORTED, "VERSION_MISMATCH", Any.pack(info.build())));

    // A put for the stale release would get no response, so the waiter would not see its own key.
    var own = put("l", 9).toBuilder();
    own.getItemBuilder().setLease(1);
    watch
        .send(message("t", event(EventKind.EVENT_KIND_DELETED, "l", 6)))
        .send(message("t", own.build()));
    assertThat(lock.get().token()).isEqualTo(9);
    assertThat(first.puts.queue).isEmpty();
    watch.cancelled().get();
  }

  @Test
  void failedDeleteLeavesTheDecisionToTheLease() throws Exception {
    acquire(OPTIONS).close(); // The node does not implement Delete.

    KvLock lock = acquire(OPTIONS);
    lock.lease().close();
    assertThatThrownBy(lock::close).isInstanceOf(LockLostException.class);
  }

  @Test
  void waiterRecognizesItsOwnDelayedPut() throws Exception {
    var lock = client.async().lock("l", OPTIONS);
    rejectPut();
    var own = put("l", 5).toBuilder();
    own.getItemBuilder().setLease(1);
    first.watches.take().send(message("t", put("l", 4))).send(message("t", own.build()));
    assertThat(lock.get().token()).isEqualTo(5);
  }

  @Test
  void waiterRevokesItsAbandonedLeaseIfThatHoldsTheKey() throws Exception {
    client.async().lock("l", OPTIONS);
    first.puts.take().fail(Code.NOT_FOUND, "LEASE_NOT_FOUND");
    assertThat(first.revoked.take()).isEqualTo(1);
    rejectPut();

    var foreign = put("l", 4).toBuilder();
    foreign.getItemBuilder().setLease(77);
    var abandoned = put("l", 5).toBuilder();
    abandoned.getItemBuilder().setLease(1);
    first.watches.take().send(message("t", foreign.build())).send(message("t", abandoned.build()));
    assertThat(first.revoked.take()).isEqualTo(1);
  }

  @Test
  void firstGrantOutlastsAnElection() throws Exception {
    first.lockTtl = "600";
    grantedTtl(OPTIONS);
    first.grantsToIgnore.set(2);
    second.grantsToIgnore.set(Long.MAX_VALUE);

    var lock = client.withTimeout(Duration.ofMillis(200)).async().lock("l", OPTIONS);

    first.grantedTtls.take();
    assertThat(lock.cancel(false)).as("still acquiring").isTrue();
  }

  @Test
  void endedLeaseRestartsTheAcquisition() throws Exception {
    var lock = client.async().lock("l", OPTIONS);
    first.puts.take().fail(Code.NOT_FOUND, "LEASE_NOT_FOUND");
    first.puts.take().respond(STORED);
    assertThat(lock.get().lease().id()).isEqualTo(2);
    assertThat(first.revoked).containsExactly(1L);
  }

  @Test
  void unsuccessfulTryLockRevokesItsLease() throws Exception {
    var lock = client.async().tryLock("l", OPTIONS);
    rejectPut();
    assertThat(lock.get()).isEmpty();
    assertThat(first.revoked.take()).isEqualTo(1);
  }

  @Test
  void unknownOutcomeRevokesTheLease() throws Exception {
    var lock = client.async().tryLock("l", OPTIONS);
    first.puts.take().drop();
    second.puts.take().fail(Code.PERMISSION_DENIED, "NOT_ALLOWED");
    assertFails(lock, OutcomeUnknownException.class);
    assertThat(second.revoked.take()).isEqualTo(1);
  }

  @Test
  void cancellationRevokesTheLease() throws Exception {
    var lock = client.async().lock("l", OPTIONS);
    first.puts.take();
    lock.cancel(false);
    assertThat(first.revoked.take()).isEqualTo(1);
  }

  @Test
  void interruptRevokesTheLease() throws Exception {
    var thread = new CompletableFuture<Thread>();
    var lock =
        inBackground(() -> {
          thread.complete(Thread.currentThread());
          return client.lock("l", OPTIONS);
        });
    first.puts.take();
    thread.get().interrupt();
    assertFails(lock, KvException.class);
    assertThat(first.revoked.take()).isEqualTo(1);
  }

  @Test
  void timeoutRevokesTheLease() throws Exception {
    assertFails(
        client.async().lock("l", OPTIONS.withTimeout(SHORT)), DeadlineExceededException.class);
    assertThat(first.revoked.take()).isEqualTo(1);
  }

  @Test
  void closingTheClientEndsTheWait() throws Exception {
    var lock = client.async().lock("l", OPTIONS);
    rejectPut();
    first.watches.take();
    client.close();
    assertFails(lock, ClientClosedException.class);
  }
}
