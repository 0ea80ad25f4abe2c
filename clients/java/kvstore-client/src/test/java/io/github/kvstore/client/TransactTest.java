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
import java.util.Map;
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
  private volatile boolean freezeAfterCommit;
  private final ScriptedService store =
      new ScriptedService() {
        @Override
        public void txn(TxnRequest request, StreamObserver<TxnResponse> out) {
          commits.add(request);
          var response = TxnResponse.newBuilder().setSucceeded(conflicts.getAndDecrement() <= 0);
          if (!response.getSucceeded() && request.getConditionsCount() > 0) {
            response.addFailedConditions(request.getConditionsCount() - 1);
          }
          frozen = freezeAfterCommit;
          FakeNode.respond(out, response.build());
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
  void timeoutAfterAConflictNamesTheContendedKey() {
    client.get("a");
    conflicts.set(1);
    freezeAfterCommit = true;
    Consumer<Transaction> function =
        tx -> {
          tx.get("quiet");
          tx.get("hot");
          tx.put("hot", 1);
        };

    assertThatThrownBy(
            () -> client.withTimeout(Duration.ofSeconds(3)).transactWithoutResult(function))
        .isInstanceOf(VersionMismatchException.class)
        .hasMessageContaining("on [hot]")
        .hasFieldOrPropertyWithValue("metadata", Map.of("key", "hot"));
  }

  @Test
  void addsAreSummedAndReplacedByALaterWrite() {
    client.transactWithoutResult(tx -> {
      tx.add("a", 1);
      tx.add("a", 2);
      tx.add("b", 4, AddOptions.pointer("/x"));
      tx.add("b", 5, AddOptions.pointer("/y"));
      tx.add("c", 6);
      tx.delete("c");
    });

    assertThat(commits.getFirst().getConditionsList()).isEmpty();
    assertThat(commits.getFirst().getOperationsList())
        .extracting(op -> op.getAdd().getKey() + op.getAdd().getPointer() + op.getAdd().getBy())
        .containsExactly("0", "a3", "b/x4", "b/y5");
  }

  @Test
  void addExcludesALaterGetAndAnEarlierWrite() {
    Consumer<Transaction> add = tx -> tx.add("a", Long.MAX_VALUE);
    Consumer<Transaction> put = tx -> tx.put("a", 1);
    for (var function :
        List.of(add.andThen(tx -> tx.get("a")), put.andThen(add), add.andThen(add))) {
      assertThatThrownBy(() -> client.transactWithoutResult(function))
          .isInstanceOf(InvalidArgumentException.class);
    }
    assertThat(commits).isEmpty();
  }

  @Test
  void putsKeepUnknownMembersUntilTheKeyIsReplaced() {
    record Counter(int n) {}

    store.value = "{\"n\":1,\"x\":2}";
    Consumer<Transaction> increment =
        tx -> tx.put("a", new Counter(tx.get("a", Counter.class).orElseThrow().n() + 1));
    Consumer<Transaction> reset = tx -> tx.put("a", new Counter(0));
    client.transactWithoutResult(increment.andThen(increment));
    client.transactWithoutResult(increment.andThen(tx -> tx.get("a")).andThen(reset));
    client.transactWithoutResult(increment.andThen(tx -> tx.delete("a")).andThen(reset));

    assertThat(commits)
        .extracting(txn -> txn.getOperations(0).getPut().getValue())
        .containsExactly("{\"n\":3,\"x\":2}", "{\"n\":0,\"x\":2}", "{\"n\":0}");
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
