package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.ClaimJobsRequest;
import io.github.kvstore.v1.ClaimJobsResponse;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.QueueServiceGrpc;
import io.github.kvstore.v1.RenewClaimsRequest;
import io.github.kvstore.v1.RenewClaimsResponse;
import io.github.kvstore.v1.TxnRequest;
import io.github.kvstore.v1.TxnResponse;
import io.grpc.Status.Code;
import io.grpc.stub.StreamObserver;
import java.time.Duration;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The worker loop against a scripted node, for failures and races that a real node rarely has. */
class WorkerFaultsTest extends FakeNodeFixture {
  private final BlockingQueue<StreamObserver<ClaimJobsResponse>> claims =
      new LinkedBlockingQueue<>();
  private final BlockingQueue<StreamObserver<RenewClaimsResponse>> renewals =
      new LinkedBlockingQueue<>();
  private final BlockingQueue<StreamObserver<TxnResponse>> commits = new LinkedBlockingQueue<>();
  private KvClient client;

  @BeforeEach
  void startNode() {
    var keys =
        new KvServiceGrpc.KvServiceImplBase() {
          @Override
          public void txn(TxnRequest request, StreamObserver<TxnResponse> out) {
            commits.add(out);
          }
        };
    var queues =
        new QueueServiceGrpc.QueueServiceImplBase() {
          @Override
          public void claimJobs(ClaimJobsRequest request, StreamObserver<ClaimJobsResponse> out) {
            claims.add(out);
          }

          @Override
          public void renewClaims(
              RenewClaimsRequest request, StreamObserver<RenewClaimsResponse> out) {
            renewals.add(out);
          }
        };
    client = connect(own(new FakeNode(keys, 0, builder -> builder.addService(queues))).address());
  }

  @Test
  void workerOutlastsTimeoutsAndOverloadButNotAMissingPermission() throws Exception {
    Worker worker = client.work("q", _ -> {});
    claims.take().onError(FakeNode.error(Code.DEADLINE_EXCEEDED, "TIMEOUT"));
    claims.take().onError(FakeNode.error(Code.RESOURCE_EXHAUSTED, "OVERLOADED"));
    claims.take().onError(FakeNode.error(Code.PERMISSION_DENIED, "PERMISSION_DENIED"));
    assertThatThrownBy(worker.done()::get).hasCauseInstanceOf(PermissionDeniedException.class);
  }

  @Test
  void renewalThatOvertakesTheFinishDoesNotCancelTheHandler() throws Exception {
    var committed = new CompletableFuture<Void>();
    Worker worker =
        client.work(
            "q",
            WorkOptions.defaults().withTtl(Duration.ofSeconds(1)),
            job -> {
              client.transactWithoutResult(tx -> tx.finish(job));
              committed.complete(null);
            });
    var job = io.github.kvstore.v1.Job.newBuilder().setId("j").setClaim("c").setValue("1");
    FakeNode.respond(claims.take(), ClaimJobsResponse.newBuilder().addJobs(job).build());

    var commit = commits.take();
    renewals.clear();
    for (int i = 0; i < 3; i++) {
      FakeNode.respond(renewals.take(), RenewClaimsResponse.newBuilder().addLost("c").build());
    }
    FakeNode.respond(commit, TxnResponse.newBuilder().setSucceeded(true).build());

    worker.close();
    assertThat(committed).isCompleted();
    assertThat(commits).as("a second finish").isEmpty();
  }

  @Test
  void lostClaimDecidesAWriteWithAnUnknownOutcome() throws Exception {
    var result = client.async().txn(Txn.create().then(Op.finish("c")));
    commits.take().onError(FakeNode.error(Code.UNAVAILABLE, "OUTCOME_UNKNOWN"));
    commits.take().onError(FakeNode.error(Code.ABORTED, "CLAIM_LOST"));
    assertThatThrownBy(result::get).hasCauseInstanceOf(ClaimLostException.class);
  }
}
