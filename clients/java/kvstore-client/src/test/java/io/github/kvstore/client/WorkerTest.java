package io.github.kvstore.client;

import static io.github.kvstore.client.FakeNodeFixture.await;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** The worker loop against a real node. */
@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
@Timeout(120)
class WorkerTest {
  private static final Duration TTL = Duration.ofSeconds(3);
  private static final WorkOptions OPTIONS = WorkOptions.defaults().withTtl(TTL);
  private static final QueueInfo EMPTY = new QueueInfo("q", 0, 0, 0, 0, Duration.ZERO);

  private final BlockingQueue<Job> received = new LinkedBlockingQueue<>();
  private final CompletableFuture<Void> release = new CompletableFuture<>();
  private KvClient client;

  record Email(String to) {}

  @BeforeEach
  void connect(KvClient injected) {
    client = injected.withTimeout(Duration.ofSeconds(30));
  }

  private void holdUntilReleased(Job job) throws Exception {
    received.add(job);
    release.get();
  }

  /** Acts as a second worker, for long enough that a claim without renewals would expire. */
  private List<Job> compete() {
    return client.claimJobs("q", ClaimOptions.defaults().withWait(TTL.multipliedBy(2)));
  }

  @Test
  void handlerKeepsItsJobBeyondTheTtl() throws Exception {
    String id = client.enqueue("q", new Email("ada"));
    try (Worker _ = client.work("q", OPTIONS, this::holdUntilReleased)) {
      Job job = received.take();
      List<Job> taken = compete();
      release.complete(null);

      assertThat(taken).isEmpty();
      assertThat(job.id()).isEqualTo(id);
      assertThat(job.value(Email.class)).isEqualTo(new Email("ada"));
      assertThatThrownBy(() -> job.value(Integer.class))
          .isInstanceOf(DecodingException.class)
          .hasMessageContaining(id);
    }
    assertThat(client.getQueue("q")).isEqualTo(EMPTY);
  }

  @Test
  void lostClaimInterruptsTheHandlerAndAppliesNoEffect() throws Exception {
    client.enqueue("q", 1);
    var commit = new CompletableFuture<Void>();
    JobHandler handler =
        job -> {
          assertThatThrownBy(() -> holdUntilReleased(job)).isInstanceOf(InterruptedException.class);
          commit.completeAsync(
              () ->
                  client.transact(tx -> {
                    tx.put("effect", 1);
                    tx.finish(job);
                    return null;
                  }),
              Runnable::run);
        };

    try (Worker _ = client.work("q", OPTIONS, handler)) {
      client.failJobPermanently(received.take().claim(), "taken away");
      assertThatThrownBy(commit::get).hasCauseInstanceOf(ClaimLostException.class);
    }
    assertThat(client.get("effect")).isEmpty();
    assertThat(client.getQueue("q").dead()).isEqualTo(1);
  }

  @Test
  void lostClaimCancelsTheFutureOfAnAsyncHandler() throws Exception {
    client.enqueue("q", 1);
    try (Worker _ =
        client
            .async()
            .work(
                "q",
                OPTIONS,
                job -> {
                  received.add(job);
                  return release;
                })) {
      client.failJobPermanently(received.take().claim(), "taken away");
      await(release::isCancelled);
    }
    assertThat(client.getQueue("q").dead()).isEqualTo(1);
  }

  @Test
  void handlerKeepsRunningAfterItFinishesItsJob() throws Exception {
    client.enqueue("q", 1);
    var returned = new CompletableFuture<Void>();
    try (Worker _ =
        client.work(
            "q",
            OPTIONS,
            job -> {
              client.txn(Txn.create().then(Op.finish(job)));
              holdUntilReleased(job);
              returned.complete(null);
            })) {
      received.take();
      assertThat(compete()).isEmpty();
      release.complete(null);
    }
    assertThat(returned).isCompleted();
  }

  @Test
  void stoppingWaitsForRunningHandlersAndRenewsTheirClaims() throws Exception {
    List<String> ids =
        client
            .txn(Txn.create().then(Op.enqueue("q", 1), Op.put("a", 1), Op.enqueue("q", 2)))
            .jobIds();
    Worker worker = client.work("q", OPTIONS.withConcurrency(3), this::holdUntilReleased);
    assertThat(List.of(received.take().id(), received.take().id())).hasSameElementsAs(ids);

    CompletableFuture<Void> closed = worker.closeAsync();
    assertThat(compete()).isEmpty();
    assertThat(closed).isNotDone();

    release.complete(null);
    closed.get();
    assertThat(client.getQueue("q")).isEqualTo(EMPTY);
  }

  @Test
  void workerClaimsOnlyForIdleHandlers() throws Exception {
    client.transactWithoutResult(tx -> List.of(1, 1, 1).forEach(value -> tx.enqueue("q", value)));
    Worker worker = client.work("q", WorkOptions.concurrency(2), this::holdUntilReleased);
    await(() -> received.size() == 2);

    CompletableFuture<Void> closed = worker.closeAsync();
    release.complete(null);
    closed.get();
    assertThat(client.listQueues()).map(QueueInfo::due).containsExactly(1);
  }

  @Test
  void wrappedPermanentErrorMakesADeadLetter() throws Exception {
    client.enqueue("q", 1);
    try (Worker _ =
        client.work(
            "q", _ -> CompletableFuture.failedFuture(new PermanentJobException("no")).get())) {
      await(() -> client.getQueue("q").dead() == 1);
    }
    assertThat(client.retryDeadJobs("q", List.of())).isZero();
    assertThat(client.retryDeadJobs("q")).isEqualTo(1);
  }

  @Test
  void rejectedClaimEndsTheWorker() {
    Worker worker = client.work("not a name", received::add);
    assertThatThrownBy(worker.done()::get).hasCauseInstanceOf(InvalidArgumentException.class);
  }

  @Test
  void closingTheClientInterruptsHandlersAndEndsTheWorker() throws Exception {
    client.enqueue("q", 1);
    Worker worker = client.work("q", this::holdUntilReleased);
    received.take();

    client.close();
    assertThatThrownBy(worker.done()::get).hasCauseInstanceOf(ClientClosedException.class);
  }

  @Test
  void waitIsAddedToTheTimeout() {
    client.getQueue("q"); // Opens the connection.
    var options = ClaimOptions.defaults().withWait(Duration.ofSeconds(4));
    assertThat(client.withTimeout(Duration.ofSeconds(3)).claimJobs("q", options)).isEmpty();
  }
}
