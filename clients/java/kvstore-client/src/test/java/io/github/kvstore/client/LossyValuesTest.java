package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonAnyGetter;
import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.annotation.JsonRawValue;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import java.math.BigDecimal;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.json.JsonMapper;

class LossyValuesTest {
  static class Hidden {
    int balance;
  }

  @JsonIgnoreProperties(ignoreUnknown = true)
  static class Annotated extends Hidden {}

  @JsonTypeInfo(use = JsonTypeInfo.Id.NAME)
  static class Tagged extends Hidden {}

  static class WithGetter extends Hidden {
    public int getBalance() {
      return balance;
    }
  }

  static class Exposed {
    @JsonProperty int balance = 1;
  }

  static class Ignored {
    @JsonIgnore final Object lock = new Object();
  }

  static class Dynamic extends Hidden {
    @JsonAnyGetter
    Map<String, Object> properties() {
      return Map.of();
    }
  }

  @JsonTypeInfo(use = JsonTypeInfo.Id.NAME)
  static class Constant {
    final String label = "ping";
  }

  @JsonInclude(JsonInclude.Include.NON_NULL)
  record Sparse(String name) {}

  record Marker() {}

  record Raw(@JsonRawValue String json) {}

  private final ObjectMapper jackson2 =
      new ObjectMapper()
          .disable(SerializationFeature.FAIL_ON_EMPTY_BEANS)
          .enable(SerializationFeature.INDENT_OUTPUT);
  private final JsonMapper jackson3 =
      JsonMapper.builder()
          .enable(tools.jackson.databind.SerializationFeature.INDENT_OUTPUT)
          .build();
  private final List<JsonCodec> codecs =
      List.of(new Jackson2Codec(), new Jackson2Codec(jackson2), new Jackson3Codec(jackson3));

  private static Hidden funded(Hidden account) {
    account.balance = 100;
    return account;
  }

  @Test
  void objectsThatLoseTheirContentAreRejectedAtAnyDepth() {
    Supplier<Integer> lambda = () -> 1;
    List<Object> values =
        List.of(
            funded(new Hidden()),
            funded(new Annotated()),
            funded(new Tagged()),
            lambda,
            CompletableFuture.completedFuture(1));

    for (JsonCodec codec : codecs) {
      var json = new Json(codec);
      for (Object value : values) {
        for (Object document : List.of(value, Map.of("a", List.of(value)))) {
          assertThatThrownBy(() -> json.encode(document), "%s with %s", document, codec)
              .isInstanceOf(InvalidArgumentException.class);
        }
      }

      assertThatThrownBy(() -> json.encode(Map.of("account", funded(new Annotated()))))
          .hasMessageContainingAll("balance", "[\"account\"]", "add getters");
    }
  }

  @Test
  void otherValuesEncodeExactlyAsWithTheMapper() throws Exception {
    List<Object> values =
        List.of(
            Map.of(),
            new Object(),
            new Marker(),
            new Sparse(null),
            new Constant(),
            new Ignored(),
            new Exposed(),
            funded(new WithGetter()),
            funded(new Dynamic()),
            new Raw("{}"),
            new byte[3],
            new BigDecimal("1.10"),
            Double.NaN);

    for (Object value : values) {
      for (Object document : List.of(value, Map.of("a", List.of(value, value)))) {
        assertThat(new Jackson2Codec(jackson2).encode(document))
            .isEqualTo(jackson2.writeValueAsString(document));
        assertThat(new Jackson3Codec(jackson3).encode(document))
            .isEqualTo(jackson3.writeValueAsString(document));
      }
    }

    for (JsonCodec codec : codecs) {
      assertThat(codec.encode(null)).isEqualTo("null");
    }
    assertThat(new Jackson3Codec(jackson3).encode(Stream.of(1))).isEqualTo("[ 1 ]");
  }

  @Test
  void nanRoundTripsWithAnApplicationsMapper() throws Exception {
    for (JsonCodec codec : List.of(new Jackson2Codec(jackson2), new Jackson3Codec(jackson3))) {
      assertThat((Double) codec.decode(codec.encode(Double.NaN), Double.class)).isNaN();
    }
  }
}
