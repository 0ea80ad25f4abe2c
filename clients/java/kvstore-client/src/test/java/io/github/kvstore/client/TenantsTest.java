package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.Any;
import com.google.rpc.ErrorInfo;
import io.github.kvstore.v1.AggregateRequest;
import io.github.kvstore.v1.AggregateResponse;
import io.github.kvstore.v1.AggregationServiceGrpc;
import io.github.kvstore.v1.CreateIndexRequest;
import io.github.kvstore.v1.CreateIndexResponse;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.PutResponse;
import io.github.kvstore.v1.QueryRequest;
import io.github.kvstore.v1.QueryResponse;
import io.github.kvstore.v1.QueryServiceGrpc;
import io.grpc.Status.Code;
import io.grpc.stub.StreamObserver;
import java.math.BigDecimal;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** The quota error, aggregates, times and key patterns against a scripted node. */
class TenantsTest extends FakeNodeFixture {
  private static final String SUM = "9007199254740993.01";

  private final List<QueryRequest> queries = new CopyOnWriteArrayList<>();

  /** Serves a query in two pages. */
  private class ScriptedQueries extends QueryServiceGrpc.QueryServiceImplBase {
    @Override
    public void query(QueryRequest request, StreamObserver<QueryResponse> out) {
      queries.add(request);
      var page = QueryResponse.newBuilder();
      if (request.getPageToken().isEmpty()) {
        page.setNextPageToken("more");
      }
      FakeNode.respond(out, page.build());
    }

    @Override
    public void createIndex(CreateIndexRequest request, StreamObserver<CreateIndexResponse> out) {
      var response = CreateIndexResponse.newBuilder().setWarning("use a pattern");
      response.getIndexBuilder().addAllFields(request.getFieldsList()).setReady(true);
      FakeNode.respond(out, response.build());
    }
  }

  private static class ScriptedTotals extends AggregationServiceGrpc.AggregationServiceImplBase {
    @Override
    public void aggregate(AggregateRequest request, StreamObserver<AggregateResponse> out) {
      var page = AggregateResponse.newBuilder();
      if (request.getPageToken().isEmpty()) {
        page.setNextPageToken("more");
      } else {
        page.addGroupsBuilder()
            .setValue("\"paid\"")
            .addFieldsBuilder()
            .setPointer("/a")
            .setSum(SUM);
      }
      FakeNode.respond(out, page.build());
    }
  }

  private KvClient connectToScripts() {
    var keys = new KvServiceGrpc.KvServiceImplBase() {};
    var node =
        new FakeNode(
            keys,
            0,
            server -> server.addService(new ScriptedQueries()).addService(new ScriptedTotals()));
    return connect(own(node).address());
  }

  @Test
  void quotaErrorIsFinalAndKeepsTheEndpoint() throws Exception {
    var node = own(new ScriptedNode());
    var spare = own(new ScriptedNode());
    AsyncKvClient client = connect(node.server.address(), spare.server.address()).async();

    for (String tenant : List.of("t/a/", "")) {
      var info = ErrorInfo.newBuilder().setDomain("kvstore").setReason("QUOTA");
      var details = Any.pack(info.putMetadata("tenant", tenant).build());

      var put = client.put("a", 1);
      node.puts.take().out().onError(FakeNode.error(Code.RESOURCE_EXHAUSTED, "QUOTA", details));
      assertThatThrownBy(put::get)
          .cause()
          .isInstanceOfSatisfying(
              QuotaExceededException.class, error -> assertThat(error.tenant()).isEqualTo(tenant));
    }

    var retried = client.put("a", 1);
    node.puts.take().fail(Code.RESOURCE_EXHAUSTED, "QUOTA");
    spare.puts.take().respond(PutResponse.newBuilder().setVersion(7).build());
    assertThat(retried.get()).as("a limit without a tenant is retried").isEqualTo(7);
  }

  @Test
  void partialWriteOverQuotaIsFinal() {
    var metadata = Map.of("tenant", "");
    var error =
        new OutcomeUnknownException(Code.DEADLINE_EXCEEDED, "OUTCOME_UNKNOWN", "full", metadata);

    assertThat(Errors.isRetryable(error)).isFalse();
  }

  @Test
  void timeQueryEncodesAnInstant() {
    KvClient client = connectToScripts();
    var options = QueryOptions.filter(FieldTest.less("/a", Instant.EPOCH)).withAsTime("/a");

    client.queryCount(KeyRange.all(), options);
    assertThat(queries.get(1).getFilter(0).getLess()).isEqualTo("\"1970-01-01T00:00:00Z\"");
  }

  @Test
  void aggregateFollowsTokensAndKeepsEveryDigit() {
    KvClient client = connectToScripts();
    var options = AggregateOptions.of("/a").withGroupBy("/status");
    var future = client.async().aggregate(KeyRange.all(), options);

    for (var groups : List.of(client.aggregate(KeyRange.all(), options), future.join())) {
      AggregateGroup group = groups.get(0);
      assertThat(group.fields().get("/a").sum()).contains(new BigDecimal(SUM));
      assertThat(group.value(String.class)).contains("paid");
      assertThatThrownBy(() -> group.value(Integer.class)).isInstanceOf(DecodingException.class);
    }
  }

  @Test
  void createIndexLogsTheWarning() {
    var logged = new CopyOnWriteArrayList<String>();
    Logger logger = Logger.getLogger(KvClient.class.getName());
    logger.setFilter(entry -> logged.add(entry.getMessage()));
    own((AutoCloseable) () -> logger.setFilter(null));

    var options = IndexOptions.of("*/", FieldExpressions.time("/a"));
    assertThat(connectToScripts().createIndex("i", options).fields()).containsExactly("time(/a)");
    assertThat(logged).anyMatch(message -> message.contains("use a pattern"));
  }
}
