package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonFormat;
import com.fasterxml.jackson.annotation.JsonSubTypes;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.ser.std.ToStringSerializer;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import io.github.kvstore.v1.Item;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Instant;
import java.time.LocalDate;
import java.time.OffsetDateTime;
import java.time.ZonedDateTime;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class ExactReadsTest {
  private static final String LONG_DECIMAL = "0.12345678901234567890123";

  @JsonTypeInfo(use = JsonTypeInfo.Id.NAME, property = "kind")
  @JsonSubTypes(@JsonSubTypes.Type(value = Sale.class, name = "sale"))
  interface Event {}

  record Sale(int count, Object note) implements Event {}

  record Day(@JsonFormat(pattern = "dd.MM.yyyy") LocalDate date) {}

  static Entry entry(Json json, String text) {
    return new Entry(Item.newBuilder().setKey("k").setVersion(1).setValue(text).build(), json);
  }

  @EachCodec
  void untypedReadsKeepEveryNumber(Json json) {
    String text =
        "{\"a\":[%s,1E+400,1.5],\"id\":1234567890123456789012345}".formatted(LONG_DECIMAL);
    Class<?> tree =
        json.codec() instanceof Jackson3Codec
            ? tools.jackson.databind.JsonNode.class
            : JsonNode.class;

    for (Class<?> type : List.of(Map.class, Object.class, tree)) {
      assertThat(json.encode(entry(json, text).value(type))).isEqualTo(text);
    }
    assertThat(entry(json, LONG_DECIMAL).value(Number.class))
        .isEqualTo(new BigDecimal(LONG_DECIMAL));
  }

  @EachCodec
  void numbersThatADoubleKeepsStayDoubles(Json json) {
    assertThat(entry(json, "[19.99,0.30000000000000004,1e2,1.50,7]").value(Object.class))
        .isEqualTo(List.of(19.99, 0.30000000000000004, 100.0, 1.5, 7));
  }

  @EachCodec
  void numbersThatDoNotFitFail(Json json) {
    record Case(String text, Class<?> type) {}

    for (Case each :
        List.of(
            new Case("19.99", int.class),
            new Case("19.99", Long.class),
            new Case("19.99", BigInteger.class),
            new Case("1.0000000000000000001", int.class),
            new Case("9007199254740993.0", long.class),
            new Case("[20.0,19.99]", int[].class),
            new Case("3e9", int.class),
            new Case("200", byte.class),
            new Case("1e400", double.class),
            new Case("1e39", float.class),
            new Case("{\"count\":19.99,\"kind\":\"sale\"}", Event.class))) {
      assertThatThrownBy(() -> entry(json, each.text()).value(each.type()), "%s", each)
          .isInstanceOf(DecodingException.class)
          .hasMessageContaining("the value of k");
    }
  }

  @EachCodec
  void wholeDecimalsFitIntegers(Json json) {
    assertThat(
            entry(json, "{\"count\":20.0,\"note\":3.0,\"new\":1,\"kind\":\"sale\"}")
                .value(Event.class))
        .isEqualTo(new Sale(20, 3.0));
    assertThat(entry(json, "1e2").value(long.class)).isEqualTo(100);
  }

  @EachCodec
  void numbersBeforeATypeIdStayExact(Json json) {
    String text = "{\"note\":%s,\"count\":1,\"kind\":\"sale\"}".formatted(LONG_DECIMAL);
    assertThat(entry(json, text).value(Event.class))
        .isEqualTo(new Sale(1, new BigDecimal(LONG_DECIMAL)));
  }

  @EachCodec
  void timesAreRfc3339UnlessAFormatIsChosen(Json json) {
    Instant instant = Instant.parse("2026-03-01T08:00:00.500Z");
    assertThat(
            json.encode(
                List.of(
                    instant,
                    OffsetDateTime.parse("2026-03-01T10:00+02:00"),
                    ZonedDateTime.parse("2026-03-01T09:00+01:00[Europe/Paris]"),
                    new Day(LocalDate.of(2026, 3, 1)))))
        .isEqualTo(
            """
            ["2026-03-01T08:00:00.500Z","2026-03-01T10:00:00+02:00","2026-03-01T09:00:00+01:00",\
            {"date":"01.03.2026"}]\
            """);
    assertThat(entry(json, json.encode(instant)).value(Instant.class)).isEqualTo(instant);
  }

  @Test
  void timeFormatsOfAnApplicationsMapperStay() {
    var numeric = new ObjectMapper().registerModule(new JavaTimeModule());
    assertThat(new Json(new Jackson2Codec(numeric)).encode(Instant.ofEpochSecond(5)))
        .isEqualTo("5.000000000");

    var custom = new ObjectMapper();
    var json = new Json(new Jackson2Codec(custom));
    custom.registerModule(
        new SimpleModule().addSerializer(OffsetDateTime.class, ToStringSerializer.instance));
    assertThat(json.encode(List.of(OffsetDateTime.parse("2026-03-01T10:00Z"), Instant.EPOCH)))
        .isEqualTo("[\"2026-03-01T10:00Z\",\"1970-01-01T00:00:00Z\"]");
  }
}
