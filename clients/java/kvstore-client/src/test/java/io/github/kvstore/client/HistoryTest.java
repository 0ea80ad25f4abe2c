package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.Any;
import com.google.rpc.ErrorInfo;
import io.github.kvstore.v1.EnableHistoryRequest;
import io.github.kvstore.v1.EnableHistoryResponse;
import io.github.kvstore.v1.HistoryServiceGrpc;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.ListHistoryPoliciesRequest;
import io.github.kvstore.v1.ListHistoryPoliciesResponse;
import io.github.kvstore.v1.PlanRollbackRequest;
import io.github.kvstore.v1.PlanRollbackResponse;
import io.github.kvstore.v1.PurgeHistoryRequest;
import io.github.kvstore.v1.PurgeHistoryResponse;
import io.github.kvstore.v1.RollbackRequest;
import io.github.kvstore.v1.RollbackResponse;
import io.grpc.Status.Code;
import io.grpc.stub.StreamObserver;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** Key history, rollbacks and comments against a scripted node. */
class HistoryTest extends FakeNodeFixture {
  private final List<String> requestIds = new CopyOnWriteArrayList<>();

  /** Plans two pages, loses the first response to the first page, and rejects the second page. */
  private class ScriptedHistory extends HistoryServiceGrpc.HistoryServiceImplBase {
    @Override
    public void enableHistory(
        EnableHistoryRequest request, StreamObserver<EnableHistoryResponse> out) {
      FakeNode.respond(out, EnableHistoryResponse.newBuilder().setWarning("a mistake").build());
    }

    @Override
    public void purgeHistory(
        PurgeHistoryRequest request, StreamObserver<PurgeHistoryResponse> out) {
      String next = request.getPageToken().isEmpty() ? "1" : "";
      FakeNode.respond(
          out, PurgeHistoryResponse.newBuilder().setPurged(2).setNextPageToken(next).build());
    }

    @Override
    public void listHistoryPolicies(
        ListHistoryPoliciesRequest request, StreamObserver<ListHistoryPoliciesResponse> out) {
      var response = ListHistoryPoliciesResponse.newBuilder();
      response.addPoliciesBuilder().setPrefix("o/").setReady(true);
      response.addPoliciesBuilder().setPrefix("p/").setReady(true);
      FakeNode.respond(out, response.build());
    }

    @Override
    public void planRollback(
        PlanRollbackRequest request, StreamObserver<PlanRollbackResponse> out) {
      var page = PlanRollbackResponse.newBuilder();
      switch (request.getPageToken()) {
        case "" -> page.setNextPageToken("1").setApproximate(true).addStepsBuilder().setKey("a");
        case "1" -> page.setNextPageToken("2").addUnreachableKeys("b");
        default -> page.addStepsBuilder().setKey("c").setTtl(0);
      }
      FakeNode.respond(out, page.build());
    }

    @Override
    public void rollback(RollbackRequest request, StreamObserver<RollbackResponse> out) {
      requestIds.add(request.getRequestId());
      switch (requestIds.size()) {
        case 1 -> out.onError(Code.UNAVAILABLE.toStatus().asException());
        case 2 -> FakeNode.respond(out, RollbackResponse.getDefaultInstance());
        default -> out.onError(FakeNode.error(Code.ABORTED, "VERSION_MISMATCH"));
      }
    }
  }

  /**
   * Accepts a rollback for each "+" and exceeds the quota for each "-". The last outcome repeats.
   */
  private final class QuotaHistory extends ScriptedHistory {
    private final List<RollbackRequest> requests = new CopyOnWriteArrayList<>();
    private final String outcomes;

    QuotaHistory(String outcomes) {
      this.outcomes = outcomes;
    }

    @Override
    public void rollback(RollbackRequest request, StreamObserver<RollbackResponse> out) {
      requests.add(request);
      if (outcomes.charAt(Math.min(requests.size(), outcomes.length()) - 1) == '+') {
        FakeNode.respond(out, RollbackResponse.getDefaultInstance());
        return;
      }

      var info =
          ErrorInfo.newBuilder()
              .setDomain("kvstore")
              .setReason("QUOTA")
              .putMetadata("tenant", "t/");
      out.onError(FakeNode.error(Code.RESOURCE_EXHAUSTED, "QUOTA", Any.pack(info.build())));
    }

    int apply() {
      KvClient client = connectToHistory(this);
      var skipping = ApplyRollbackOptions.defaults().withSkipUnreachable();
      return client.applyRollback(client.planRollback("", Instant.EPOCH), skipping);
    }

    String sentKeys() {
      return String.join("", requests.stream().map(each -> each.getSteps(0).getKey()).toList());
    }
  }

  private KvClient connectToHistory() {
    return connectToHistory(new ScriptedHistory());
  }

  private KvClient connectToHistory(ScriptedHistory history) {
    var keys = new KvServiceGrpc.KvServiceImplBase() {};
    return connect(own(new FakeNode(keys, 0, node -> node.addService(history))).address());
  }

  @Test
  void unsafeArgumentsAreRejected() {
    KvClient client = connectToHistory();
    List<Runnable> calls =
        List.of(
            () -> client.rollback("a", 0, RollbackOptions.ifVersion(1)),
            () -> client.planRollback("a", Instant.MIN),
            () -> client.disableHistoryPattern(""),
            () -> client.purgeHistoryPrefix(""),
            () -> client.persist("a", WriteOptions.defaults().withComment("why")),
            () -> Op.put("a", 1, PutOptions.defaults().withComment("why")));

    for (Runnable call : calls) {
      assertThatThrownBy(call::run).isInstanceOf(InvalidArgumentException.class);
    }
  }

  @Test
  void enableWaitsForItsPolicy() {
    KvClient client = connectToHistory();
    HistoryLimits limits = HistoryLimits.defaults();

    assertThat(client.enableHistory("p/", limits).prefix()).isEqualTo("p/");
    assertThat(client.async().enableHistory("p/", limits).join().ready()).isTrue();
  }

  @Test
  void applyRetriesAPageAndReportsItsProgress() {
    KvClient client = connectToHistory();
    RollbackPlan plan = client.async().planRollback("", Instant.EPOCH).join();
    var skipping = ApplyRollbackOptions.defaults().withSkipUnreachable();

    assertThat(plan.pages()).hasSize(2);
    assertThatThrownBy(() -> client.applyRollback(plan))
        .hasMessageContaining("withSkipUnreachable");
    assertThatThrownBy(() -> client.applyRollback(plan, skipping))
        .isInstanceOfSatisfying(
            VersionMismatchException.class,
            error -> assertThat(error.metadata()).containsEntry("restored", "1"));
    assertThat(requestIds.get(1)).isEqualTo(requestIds.get(0)).isNotEqualTo(requestIds.get(2));
  }

  @Test
  void enableWaitsForAPatternAndLogsTheWarning() {
    var logged = new CopyOnWriteArrayList<String>();
    Logger logger = Logger.getLogger(KvClient.class.getName());
    logger.setFilter(entry -> logged.add(entry.getMessage()));
    own((AutoCloseable) () -> logger.setFilter(null));

    assertThat(connectToHistory().enableHistoryPattern("p/", HistoryLimits.defaults()).ready())
        .isTrue();
    assertThat(logged).anyMatch(message -> message.contains("a mistake"));
  }

  @Test
  void prefixPurgeAddsUpItsPages() {
    KvClient client = connectToHistory();

    assertThat(client.purgeHistoryPrefix("p/")).isEqualTo(4);
    assertThat(client.async().purgeAllHistory().join()).isEqualTo(4);
  }

  @Test
  void planKeepsTheTtlsAndTheApproximateFlag() {
    var history = new QuotaHistory("+");
    history.apply();

    assertThat(history.requests)
        .map(each -> each.getSteps(0).hasTtl())
        .containsExactly(false, true);
    assertThat(connectToHistory().planRollback("", Instant.EPOCH).approximate()).isTrue();
  }

  @Test
  void applyRetriesAPageOverQuotaAfterTheOtherPages() {
    var history = new QuotaHistory("-+-+");

    assertThat(history.apply()).isEqualTo(2);
    assertThat(history.sentKeys()).isEqualTo("acaa");
    assertThat(history.requests).map(RollbackRequest::getRequestId).doesNotHaveDuplicates();
  }

  @Test
  void applyOverQuotaFailsAtOnceIfNoPageWasApplied() {
    var history = new QuotaHistory("-");

    assertThatThrownBy(history::apply).isInstanceOf(QuotaExceededException.class);
    assertThat(history.sentKeys()).isEqualTo("ac");
  }

  @Test
  void applyOverQuotaStopsRetrying() {
    var history = new QuotaHistory("-+-");

    assertThatThrownBy(history::apply)
        .isInstanceOfSatisfying(
            QuotaExceededException.class,
            error -> assertThat(error.metadata()).containsEntry("restored", "1"));
    assertThat(history.sentKeys()).isEqualTo("ac" + "a".repeat(12));
  }
}
