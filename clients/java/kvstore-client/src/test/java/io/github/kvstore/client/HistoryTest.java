package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.EnableHistoryRequest;
import io.github.kvstore.v1.EnableHistoryResponse;
import io.github.kvstore.v1.GetRingRequest;
import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.HistoryServiceGrpc;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.ListHistoryPoliciesRequest;
import io.github.kvstore.v1.ListHistoryPoliciesResponse;
import io.github.kvstore.v1.PlanRollbackRequest;
import io.github.kvstore.v1.PlanRollbackResponse;
import io.github.kvstore.v1.RollbackRequest;
import io.github.kvstore.v1.RollbackResponse;
import io.grpc.Status.Code;
import io.grpc.stub.StreamObserver;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;

/** Key history, rollbacks and comments against a scripted node. */
class HistoryTest extends FakeNodeFixture {
  private final List<String> requestIds = new CopyOnWriteArrayList<>();

  /** Plans two pages, loses the first response to the first page, and rejects the second page. */
  private class ScriptedHistory extends HistoryServiceGrpc.HistoryServiceImplBase {
    @Override
    public void enableHistory(
        EnableHistoryRequest request, StreamObserver<EnableHistoryResponse> out) {
      FakeNode.respond(out, EnableHistoryResponse.getDefaultInstance());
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
        case "" -> page.setNextPageToken("1").addStepsBuilder().setKey("a");
        case "1" -> page.setNextPageToken("2").addUnreachableKeys("b");
        default -> page.addStepsBuilder().setKey("c");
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

  private KvClient connectToVersion(int version) {
    var keys =
        new KvServiceGrpc.KvServiceImplBase() {
          @Override
          public void getRing(GetRingRequest request, StreamObserver<GetRingResponse> out) {
            FakeNode.respond(out, GetRingResponse.newBuilder().setClusterVersion(version).build());
          }
        };
    return connect(
        own(new FakeNode(keys, 0, node -> node.addService(new ScriptedHistory()))).address());
  }

  @Test
  void commentsNeverReachAnOldCluster() {
    AsyncKvClient client = connectToVersion(5).async();
    // A successful check for a lower version must not count.
    assertThatThrownBy(client.persist("a")::join).hasMessageContaining("unimplemented");

    var calls =
        List.of(
            client.put("a", 1, PutOptions.defaults().withComment("why").withKeepTtl()),
            client.mergePatch("a", 1, PatchOptions.defaults().withComment("why")),
            client.delete("a", WriteOptions.defaults().withComment("why")),
            client.deleteRange(KeyRange.all(), "why"),
            client.batchPut(Map.of("a", 1), BatchPutOptions.defaults().withComment("why")),
            client.txn(Txn.create().withComment("why").then(Op.delete("a"))),
            client.history("a"));

    for (var call : calls) {
      assertThatThrownBy(call::join).hasCauseInstanceOf(UnsupportedException.class);
    }
  }

  @Test
  void unsafeArgumentsAreRejected() {
    KvClient client = connectToVersion(6);
    List<Runnable> calls =
        List.of(
            () -> client.rollback("a", 0, RollbackOptions.ifVersion(1)),
            () -> client.planRollback("a", Instant.MIN),
            () -> client.persist("a", WriteOptions.defaults().withComment("why")),
            () -> Op.put("a", 1, PutOptions.defaults().withComment("why")));

    for (Runnable call : calls) {
      assertThatThrownBy(call::run).isInstanceOf(InvalidArgumentException.class);
    }
  }

  @Test
  void enableWaitsForItsPolicy() {
    KvClient client = connectToVersion(6);
    HistoryLimits limits = HistoryLimits.defaults();

    assertThat(client.enableHistory("p/", limits).prefix()).isEqualTo("p/");
    assertThat(client.async().enableHistory("p/", limits).join().ready()).isTrue();
  }

  @Test
  void applyRetriesAPageAndReportsItsProgress() {
    KvClient client = connectToVersion(6);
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
}
