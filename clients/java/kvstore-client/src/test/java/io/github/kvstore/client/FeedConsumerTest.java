package io.github.kvstore.client;

import static io.github.kvstore.client.FakeNodeFixture.await;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.Status.Code;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** The consumer loop against a real node. */
@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
@Timeout(120)
class FeedConsumerTest {
  private final BlockingQueue<FeedBatch> received = new LinkedBlockingQueue<>();
  private final CompletableFuture<Void> release = new CompletableFuture<>();
  private KvClient client;

  @BeforeEach
  void createFeedWithOneChange(KvClient injected) {
    client = injected.withTimeout(Duration.ofSeconds(30));
    client.createFeed("f", FeedOptions.prefix("k/"));
    client.put("k/a", 1);
  }

  private void holdUntilReleased(FeedBatch batch) throws Exception {
    received.add(batch);
    release.get();
  }

  private FeedInfo feed() {
    return client.listFeeds().getFirst();
  }

  @Test
  void revokedLeaseInterruptsTheHandlerAndRepeatsTheBatch() throws Exception {
    try (FeedConsumer _ = client.consume("f", Duration.ofSeconds(6), this::holdUntilReleased)) {
      FeedBatch first = received.take();
      long lease = feed().lease().orElseThrow();
      client.revokeLease(lease);

      FeedBatch second = received.take();
      release.complete(null);
      assertThat(second.changes()).hasSize(1).isEqualTo(first.changes());
      assertThat(feed().lease().orElseThrow()).isNotEqualTo(lease);
    }
    assertThat(feed().lagBytes()).isZero();
  }

  @Test
  void rejectedAcknowledgmentStartsAgain() throws Exception {
    // With this TTL, no renewal detects the revocation first.
    try (FeedConsumer _ =
        client
            .async()
            .consume(
                "f",
                Duration.ofHours(1),
                batch -> {
                  received.add(batch);
                  return release;
                })) {
      FeedBatch first = received.take();
      client.revokeLease(feed().lease().orElseThrow());
      release.complete(null);
      assertThat(received.take().changes()).isEqualTo(first.changes());
    }
    assertThat(feed().lagBytes()).isZero();
  }

  @Test
  void handlerErrorEndsTheConsumerWithoutAnAcknowledgment() throws Exception {
    // The same error from one of the loop's own calls would cause a restart.
    var error = new LeaseNotFoundException(Code.NOT_FOUND, "LEASE_NOT_FOUND", "other", Map.of());
    FeedConsumer failing =
        client.consume(
            "f",
            _ -> {
              throw error;
            });
    assertThatThrownBy(failing.done()::get).cause().isSameAs(error);
    assertThat(feed().lease()).isEmpty();

    try (FeedConsumer _ = client.consume("f", received::add)) {
      assertThat(received.take().changes().getFirst().value(Integer.class)).contains(1);
    }
  }

  @Test
  void stoppingAcknowledgesTheCurrentBatchAndRevokesTheLease() throws Exception {
    FeedConsumer consumer = client.consume("f", this::holdUntilReleased);
    received.take();

    CompletableFuture<Void> closed = consumer.closeAsync();
    assertThat(feed().lagBytes()).isPositive();
    assertThat(closed).isNotDone();

    release.complete(null);
    closed.get();
    assertThat(feed().lagBytes()).isZero();
    assertThat(client.listLeases()).isEmpty();
  }

  @Test
  void deletedFeedEndsTheConsumer() throws Exception {
    FeedConsumer consumer = client.consume("f", received::add);
    received.take();
    await(() -> feed().lagBytes() == 0);

    client.deleteFeed("f");
    assertThatThrownBy(consumer.done()::get).hasCauseInstanceOf(FeedNotFoundException.class);
  }
}
