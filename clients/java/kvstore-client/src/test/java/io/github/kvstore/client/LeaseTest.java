package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.kvstore.v1.RenewLeasesResponse;
import java.time.Duration;
import org.junit.jupiter.api.Test;

class LeaseTest extends ScriptedCluster {
  @Test
  void unrenewedLeaseIsLostAtItsDeadline() throws Exception {
    long start = System.nanoTime();
    Lease lease = client.lease(Duration.ofMillis(1));
    assertThat(lease.lost().get()).hasMessageContaining("not renewed within its TTL of 1 s");
    assertThat(Duration.ofNanos(System.nanoTime() - start))
        .isGreaterThanOrEqualTo(Duration.ofSeconds(1));
    assertThat(lease.remaining()).isZero();
  }

  @Test
  void renewalFailsOverFromAFrozenNodeAndExtendsTheDeadline() throws Exception {
    Lease lease = client.lease(Duration.ofSeconds(6));
    var renewal = second.renewals.take();
    Duration before = lease.remaining();
    renewal.respond(RenewLeasesResponse.getDefaultInstance());
    waitUntil(() -> lease.remaining().compareTo(before) > 0);
    second.renewals.take().respond(RenewLeasesResponse.newBuilder().addEnded(lease.id()).build());
    assertThat(lease.lost().get()).hasMessageContaining("revoked");
  }

  @Test
  void closeRevokesOnceEvenOnAnInterruptedThread() {
    Lease lease = client.lease(Duration.ofHours(1));
    Thread.currentThread().interrupt();
    lease.close();
    assertThat(Thread.interrupted()).isTrue();
    lease.close();
    assertThat(first.revoked).containsExactly(lease.id());
    assertThat(lease.isLost()).isTrue();
  }

  @Test
  void closingTheClientLosesTheLease() throws Exception {
    var lost = client.lease(Duration.ofHours(1)).lost();
    client.close();
    assertThat(lost.get()).isInstanceOf(ClientClosedException.class);
  }
}
