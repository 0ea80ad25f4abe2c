package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.kvstore.v1.PutResponse;
import io.grpc.Status.Code;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

class LockTest extends ScriptedCluster {
  private static final LockOptions OPTIONS = LockOptions.defaults().withTtl(Duration.ofHours(1));
  private static final PutResponse STORED = PutResponse.newBuilder().setVersion(9).build();

  private void rejectPut() throws InterruptedException {
    first.puts.take().fail(Code.ABORTED, "VERSION_MISMATCH");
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
  void waiterRecognizesItsOwnDelayedPut() throws Exception {
    var lock = client.async().lock("l", OPTIONS);
    rejectPut();
    var own = put("l", 5).toBuilder();
    own.getItemBuilder().setLease(1);
    first.watches.take().send(message("t", put("l", 4))).send(message("t", own.build()));
    assertThat(lock.get().token()).isEqualTo(5);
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
        inBackground(
            () -> {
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
