package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.PutOperation;
import io.github.kvstore.v1.TxnRequest;
import io.github.kvstore.v1.TxnResponse;
import io.grpc.Status.Code;
import io.grpc.stub.StreamObserver;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class TransactTest extends FakeNodeFixture {
  private final List<TxnRequest> commits = new CopyOnWriteArrayList<>();
  private final AtomicInteger conflicts = new AtomicInteger();
  private final ScriptedService store =
      new ScriptedService() {
        @Override
        public void txn(TxnRequest request, StreamObserver<TxnResponse> out) {
          commits.add(request);
          respond(
              out, TxnResponse.newBuilder().setSucceeded(conflicts.getAndDecrement() <= 0).build());
        }
      };
  private final KvClient client = connect(serve(store));

  @Test
  void conflictRerunsTheFunctionWithFreshReads() throws Exception {
    conflicts.set(1);
    var result =
        client
            .async()
            .transact(tx -> {
              tx.put("a", tx.get("a", Integer.class).orElseThrow() + 1);
              return tx.get("a", Integer.class);
            });
    assertThat(result.get()).contains(2);
    assertThat(commits)
        .extracting(txn -> txn.getConditions(0).getVersion())
        .containsExactly(1L, 2L);
    assertThat(commits).extracting(TxnRequest::getRequestId).doesNotHaveDuplicates();
  }

  @Test
  void exceptionIsThrownOnlyAfterConsistentReads() {
    conflicts.set(1);
    Consumer<Transaction> function =
        tx -> {
          tx.get("a");
          tx.get("b");
          tx.delete("a");
          throw new ArithmeticException();
        };
    assertThatThrownBy(() -> client.transactWithoutResult(function))
        .isInstanceOf(ArithmeticException.class);
    assertThat(commits).extracting(TxnRequest::getOperationsCount).containsExactly(0, 0);
  }

  @Test
  void ignoredReadErrorPreventsTheCommit() {
    store.failures.add(FakeNode.error(Code.DATA_LOSS, "CORRUPTION"));
    Consumer<Transaction> function =
        tx -> {
          assertThatThrownBy(() -> tx.get("a"));
          tx.put("a", 1);
        };
    assertThatThrownBy(() -> client.transactWithoutResult(function))
        .isInstanceOf(CorruptionException.class);
    assertThat(commits).isEmpty();
  }

  @Test
  void keepTtlInheritsFromABufferedWrite() {
    client.transactWithoutResult(tx -> {
      tx.putRaw("a", new byte[1], PutOptions.ttl(Duration.ofSeconds(9)));
      tx.put("a", 2, PutOptions.defaults().withKeepTtl());
    });
    assertThat(commits.get(0).getOperations(0).getPut())
        .isEqualTo(PutOperation.newBuilder().setKey("a").setValue("2").setTtl(9).build());
  }

  @Test
  void keepTtlDoesNotReviveABufferedDelete() {
    assertThatThrownBy(() ->
            client.transactWithoutResult(tx -> {
              tx.delete("a");
              tx.put("a", 2, PutOptions.defaults().withKeepTtl());
            }))
        .isInstanceOf(KeyNotFoundException.class);
    assertThat(commits).isEmpty();
  }

  @Test
  void singleReadSendsNoCommit() {
    client.transact(tx -> tx.get("a"));
    assertThat(commits).isEmpty();
  }

  @Test
  void deferredWorkCommitsOnlyIfTheFunctionJoinsIt() {
    Function<Transaction, CompletableFuture<Void>> write =
        tx -> CompletableFuture.runAsync(() -> tx.put("a", 1), Threads.POOL);
    Function<Transaction, CompletableFuture<Void>> halfDone =
        tx -> {
          write.apply(tx).join();
          return new CompletableFuture<>();
        };

    assertThatThrownBy(() -> client.transact(halfDone)).hasMessageContaining("join its futures");
    assertThat(commits).isEmpty();

    client.transact(tx -> write.apply(tx).join());
    assertThat(commits).extracting(TxnRequest::getOperationsCount).containsExactly(1);
  }

  @Test
  void functionMayReturnAnUnrelatedFuture() {
    client.transact(tx -> {
      tx.put("a", 1);
      return new CompletableFuture<>();
    });
    assertThat(commits).hasSize(1);
  }

  @Test
  void concurrentWritesAreAllCommitted() {
    client.transactWithoutResult(
        tx -> IntStream.range(0, 20_000).parallel().forEach(i -> tx.delete("k" + i)));
    assertThat(commits.get(0).getOperationsCount()).isEqualTo(20_000);
  }

  @Test
  void transactionOfAnEarlierRunIsRejected() {
    conflicts.set(1);
    List<Transaction> runs = new ArrayList<>();
    Consumer<Transaction> function =
        tx -> {
          runs.add(tx);
          runs.get(0).put("a", 1);
        };

    assertThatThrownBy(() -> client.transactWithoutResult(function))
        .hasMessageContaining("after its function returns");
    assertThat(commits).hasSize(1);
  }
}
