package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.CreateIndexRequest;
import io.github.kvstore.v1.CreateIndexResponse;
import io.github.kvstore.v1.Index;
import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.ListIndexesRequest;
import io.github.kvstore.v1.ListIndexesResponse;
import io.github.kvstore.v1.QueryRequest;
import io.github.kvstore.v1.QueryResponse;
import io.github.kvstore.v1.QueryServiceGrpc;
import io.grpc.Status.Code;
import io.grpc.stub.StreamObserver;
import java.time.Duration;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Function;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class QueryTest extends FakeNodeFixture {
  private static final KeyRange ALL = KeyRange.all();
  private static final IndexOptions DEFINITION = IndexOptions.of("", "/a");
  private static final Index BUILDING = Index.newBuilder().setName("i").build();

  /** Responses and errors, in the order in which they are sent. */
  private final Queue<Object> script = new ConcurrentLinkedQueue<>();

  private final List<QueryRequest> requests = new CopyOnWriteArrayList<>();

  private final class ScriptedQueries extends QueryServiceGrpc.QueryServiceImplBase {
    @Override
    public void query(QueryRequest request, StreamObserver<QueryResponse> out) {
      requests.add(request);
      respond(out, QueryResponse.class, script.remove());
    }

    @Override
    public void createIndex(CreateIndexRequest request, StreamObserver<CreateIndexResponse> out) {
      FakeNode.respond(out, CreateIndexResponse.newBuilder().setIndex(BUILDING).build());
    }

    @Override
    public void listIndexes(ListIndexesRequest request, StreamObserver<ListIndexesResponse> out) {
      respond(
          out, ListIndexesResponse.class, script.isEmpty() ? listing(BUILDING) : script.remove());
    }

    private static <T> void respond(StreamObserver<T> out, Class<T> type, Object next) {
      if (next instanceof Throwable error) {
        out.onError(error);
      } else {
        FakeNode.respond(out, type.cast(next));
      }
    }
  }

  private KvClient scripted(Object... responses) {
    script.addAll(List.of(responses));
    var node = new FakeNode(service, 0, server -> server.addService(new ScriptedQueries()));
    return connect(own(node).address());
  }

  private static QueryResponse page(String token, String... keys) {
    var page = QueryResponse.newBuilder().setNextPageToken(token).setCount(keys.length);
    for (String key : keys) {
      page.addItems(Item.newBuilder().setKey(key));
    }
    return page.build();
  }

  private static ListIndexesResponse listing(Index... indexes) {
    return ListIndexesResponse.newBuilder().addAllIndexes(List.of(indexes)).build();
  }

  @Test
  void queryRetriesAndPagesUpToItsLimit() {
    KvClient client =
        scripted(
            page("1", "b", "a"),
            FakeNode.error(Code.UNAVAILABLE, "NO_QUORUM"),
            page("2"),
            page("3", "c"));
    var test = MembershipTest.oneOf("/s", List.of("x", new JsonText("1.0")));
    var options = QueryOptions.orderBy("").withMembership(test).withLimit(3).withPageSize(2);

    assertThat(client.query(ALL, options).map(Entry::key)).containsExactly("b", "a", "c");

    assertThat(requests.stream().map(each -> each.getPageToken() + ":" + each.getLimit()))
        .containsExactly(":2", "1:1", "1:1", "2:1");
    assertThat(requests.get(3).hasOrderBy()).isTrue();
    assertThat(requests.get(3).getMembership(0).getOneOf()).isEqualTo("[\"x\",1.0]");
  }

  @Test
  void queryPageAndQueryCountPassTokens() {
    KvClient client = scripted(page("2", "a"), page(""), page("c", "a", "b"), page("", "c"));
    var limited = QueryOptions.defaults().withLimit(2000);

    assertThat(client.queryPage(ALL, limited, "").nextPageToken()).contains("2");
    assertThat(client.async().queryPage(ALL, limited, "2").join().nextPageToken()).isEmpty();
    assertThat(client.queryCount(ALL, QueryOptions.defaults())).isEqualTo(3);
    assertThatThrownBy(() -> client.queryCount(ALL, limited))
        .isInstanceOf(InvalidArgumentException.class);

    assertThat(requests.stream().map(each -> each.getPageToken() + ":" + each.getLimit()))
        .containsExactly(":2000", "2:2000", ":0", "c:0");
  }

  @Test
  void statisticsDistinguishZeroFromUnknown() {
    var explained = QueryResponse.newBuilder();
    explained.getPlanBuilder().setEntriesExamined(2).setRowsSkipped(3);
    KvClient client =
        scripted(explained.build(), listing(BUILDING.toBuilder().setReads(0).build()));

    QueryPlan plan = client.explain(ALL, QueryOptions.defaults());
    assertThat(plan.entriesExamined()).isEqualTo(2);
    assertThat(plan.rowsSkipped()).isEqualTo(3);

    IndexInfo stats = client.listIndexes().get(0);
    assertThat(stats.sizeBytes()).isEmpty();
    assertThat(stats.reads()).hasValue(0);
    assertThat(stats.lastRead()).isEmpty();
  }

  @Test
  void fieldExpressionsNest() {
    assertThat(FieldExpressions.descending(FieldExpressions.nocase("/a"))).isEqualTo("-nocase(/a)");
    assertThat(FieldExpressions.nocase(FieldExpressions.each("/a"))).isEqualTo("nocase(each(/a))");
  }

  @Test
  void unimplementedMethodIsUnsupported() {
    KvClient client = connect(serve(service));
    var options = QueryOptions.defaults();
    List<Runnable> calls =
        List.of(
            () -> client.query(ALL, options).forEach(entry -> {}),
            () -> client.queryPage(ALL, options, ""),
            () -> client.queryCount(ALL, options),
            () -> client.explain(ALL, options),
            () -> client.createIndex("i", DEFINITION),
            () -> Futures.await(client.async().createIndex("i", DEFINITION)),
            client::listIndexes,
            () -> client.dropIndex("i"));

    for (Runnable call : calls) {
      assertThatThrownBy(call::run).isInstanceOf(UnsupportedException.class);
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void createIndexWaitsUntilReadyDroppedOrLate(boolean blocking) {
    Index ready = BUILDING.toBuilder().setReady(true).build();
    var timeout = FakeNode.error(Code.DEADLINE_EXCEEDED, "DEADLINE_EXCEEDED");
    KvClient client = scripted(listing(BUILDING), timeout, listing(ready), listing());
    Function<KvClient, IndexInfo> create =
        view ->
            blocking
                ? view.createIndex("i", DEFINITION)
                : Futures.await(view.async().createIndex("i", DEFINITION));

    assertThat(client.createIndex("i", DEFINITION.withoutWait()).ready()).isFalse();
    assertThat(create.apply(client).ready()).isTrue();

    assertThatThrownBy(() -> create.apply(client)).hasMessageContaining("was dropped");
    assertThatThrownBy(() -> create.apply(client.withTimeout(Duration.ofSeconds(2))))
        .isInstanceOf(DeadlineExceededException.class)
        .hasMessageContaining("build continues");
  }
}
