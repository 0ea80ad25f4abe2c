package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.RangeRequest;
import io.github.kvstore.v1.RangeResponse;
import io.grpc.stub.StreamObserver;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.json.JsonMapper;

class DocumentsTest extends FakeNodeFixture {
  record User(Optional<String> name, Instant joined) {}

  @Test
  void bothJacksonVersionsRoundTripRecords() {
    var user = new User(Optional.of("Ada"), Instant.EPOCH);
    for (JsonCodec codec : List.of(new Jackson2Codec(), new Jackson3Codec(new JsonMapper()))) {
      KvClient client = own(builder(serve(service)).codec(codec).build());
      client.put("user/1", user);
      service.value = service.puts.remove(0).getValue().replace("{", "{\"unknown\":1,");
      assertThat(service.value).contains("1970-01-01T00:00:00Z");
      assertThat(client.get("user/1", User.class)).contains(user);
      assertThatThrownBy(() -> client.get("user/1", Integer.class))
          .isInstanceOf(DecodingException.class)
          .hasMessageContaining("user/1");

      service.value = "{\"joined\":true}";
      assertThatThrownBy(() -> client.get("user/1", User.class))
          .hasMessageContainingAll("user/1", "[\"joined\"]");
    }
  }

  @Test
  void invalidArgumentsAreNotSent() {
    KvClient client = connect(serve(service));
    List<Runnable> calls =
        List.of(
            () -> client.put("\ud800", 1),
            () -> client.put("a", "\ud800"),
            () -> client.put("a", new Object()),
            () -> PutOptions.ttl(Duration.ofSeconds(1L << 32)),
            () -> Op.put("a", 1, PutOptions.ifAbsent()));
    calls.forEach(
        call -> assertThatThrownBy(call::run).isInstanceOf(InvalidArgumentException.class));
    assertThat(client.async().put("\ud800", 1)).isCompletedExceptionally();
    assertThat(service.puts).isEmpty();
  }

  @Test
  void ttlRoundsUp() {
    connect(serve(service)).put("a", 1, PutOptions.ttl(Duration.ofMillis(1001)));
    assertThat(service.puts.get(0).getTtl()).isEqualTo(2);
  }

  @Test
  void rangesAreLazyAndContinueAfterEmptyPages() throws Exception {
    var pages = new AtomicInteger();
    KvClient client =
        connect(
            serve(
                new ScriptedService() {
                  @Override
                  public void range(RangeRequest request, StreamObserver<RangeResponse> out) {
                    pages.incrementAndGet();
                    String token = request.getPageToken();
                    var page = RangeResponse.newBuilder().setNextPageToken(token + "x");
                    if (!token.isEmpty()) {
                      page.addItemsBuilder().setKey(token);
                    }
                    respond(out, page.build());
                  }
                }));
    Stream<Entry> endless = client.range(KeyRange.all());
    assertThat(pages).hasValue(0);
    assertThat(endless.limit(2).map(Entry::key)).containsExactly("x", "xx");
    assertThat(pages).hasValue(3);
    Page<Entry> last =
        client.async().range(KeyRange.all(), RangeOptions.limit(1)).thenCompose(Page::next).get();
    assertThat(last.items()).hasSize(1);
    assertThat(last.hasNext()).isFalse();
  }
}
