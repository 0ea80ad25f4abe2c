package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonAlias;
import com.fasterxml.jackson.annotation.JsonFormat;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonPropertyOrder;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/** The documents in these tests have single quotes in place of double quotes. */
class UpdateTest {
  @JsonInclude(JsonInclude.Include.NON_NULL)
  record Line(@JsonAlias("article") String sku, Double price) implements Comparable<Line> {
    @Override
    public int compareTo(Line other) {
      return sku.compareTo(other.sku);
    }
  }

  @JsonInclude(JsonInclude.Include.NON_EMPTY)
  @JsonPropertyOrder({"name", "count"})
  static class Order {
    @JsonAlias("title")
    public String name;

    public Integer count;
    public Double total;
    public OffsetDateTime at;
    public Order parent;
    public List<Line> lines = new ArrayList<>();
    public TreeSet<Line> sorted;
    public Set<Integer> ids;
    public Map<String, Line> byName;
    public List<Generated> generated;

    public void setLegacyCount(int legacy) {
      count = legacy;
    }
  }

  @JsonPropertyOrder({"n", "id"})
  static class Generated {
    public int n;
    public UUID id = UUID.randomUUID();
  }

  @JsonFormat(with = JsonFormat.Feature.ACCEPT_CASE_INSENSITIVE_PROPERTIES)
  static class AnyCase {
    public int count;
  }

  private static Entry entry(Json json, String text) {
    return ExactReadsTest.entry(json, text.replace('\'', '"'));
  }

  private static String update(Json json, String stored, Consumer<Order> change) {
    Entry entry = entry(json, stored);
    Order order = entry.value(Order.class);
    change.accept(order);
    return Update.encode(json, entry, order).replace('"', '\'');
  }

  private static void assertFails(Json json, String stored, Consumer<Order> change, String at) {
    assertThatThrownBy(() -> update(json, stored, change))
        .isInstanceOf(InvalidArgumentException.class)
        .hasMessageContainingAll("\"k\"", "\"" + at + "\"", "use a patch");
  }

  @EachCodec
  void putAfterAnUnchangedConditionIsAnUpdate(Json json) {
    Entry entry = entry(json, "{'count':1,'email':'a'}");
    Txn replacement = Txn.create().then(Op.put("k", entry.value(Order.class)));
    Txn update = replacement.when(Condition.unchanged("k", Optional.of(entry)));

    assertThat(update.toProto(json).getOperations(0).getPut().getValue()).contains("email");
    assertThat(replacement.toProto(json).getOperations(0).getPut().getValue())
        .doesNotContain("email");
  }

  @EachCodec
  void unchangedPartsStayAsStored(Json json) {
    String stored =
        "{'count':1,'émail':'a\\'{','total':0.12345678901234567890,'at':'2026-03-01T10:00:00+02:00',"
            + "'parent':{'x':[1e400],'name':'p'},'lines':[{'sku':'a','x':null}],'ids':[3,1,2]}";
    assertThat(update(json, stored, order -> order.count = 2))
        .isEqualTo(stored.replace("'count':1", "'count':2"));
  }

  @EachCodec
  void removedMembersGoAndUnknownMembersStay(Json json) {
    String stored = "{'name':'a','x':1,'byName':{'a':{'sku':'a','x':2},'b':{'sku':'b','x':3}}}";
    assertThat(
            update(
                json,
                stored,
                order -> {
                  order.name = "";
                  order.byName.remove("a");
                  order.count = 1;
                }))
        .isEqualTo("{'x':1,'byName':{'b':{'sku':'b','x':3}},'count':1}");
  }

  @EachCodec
  void elementsKeepTheirMembersWhereverTheyMove(Json json) {
    String stored = "{'lines':[{'sku':'a','x':1},{'sku':'b','x':2},{'sku':'c'}]}";
    assertThat(update(json, stored, order -> Collections.reverse(order.lines)))
        .isEqualTo("{'lines':[{'sku':'c'},{'sku':'b','x':2},{'sku':'a','x':1}]}");
    assertThat(update(json, stored, order -> order.lines.removeFirst()))
        .isEqualTo("{'lines':[{'sku':'b','x':2},{'sku':'c'}]}");
    assertThat(update(json, stored, order -> order.lines.set(2, new Line("d", null))))
        .isEqualTo(stored.replace("'c'", "'d'"));
  }

  @EachCodec
  void changedElementFailsOnlyIfItWouldLoseSomething(Json json) {
    Consumer<Order> replace = order -> order.lines.set(0, new Line("z", null));
    assertFails(json, "{'lines':[{'sku':'a','x':null}]}", replace, "/lines/0/x");
    assertFails(json, "{'lines':[{'price':0.10000000000000000001}]}", replace, "/lines/0/price");
    assertThat(update(json, "{'lines':[{'article':'a','price':null}]}", replace))
        .isEqualTo("{'lines':[{'sku':'z'}]}");
  }

  @EachCodec
  void memberRemovedFromAnElementDoesNotComeBack(Json json) {
    String stored = "{'lines':[{'sku':'a'},{'sku':'b','price':1.5}]}";
    assertThat(update(json, stored, order -> order.lines.set(1, new Line("b", null))))
        .isEqualTo("{'lines':[{'sku':'a'},{'sku':'b'}]}");

    Entry entry = entry(json, "[{'a':1},{'a':1,'b':2}]");
    Map<?, ?>[] maps = entry.value(Map[].class);
    maps[1].remove("b");
    assertThat(Update.encode(json, entry, maps)).isEqualTo("[{\"a\":1},{\"a\":1}]");
  }

  @EachCodec
  void memberThatDependsOnAnArrayCanBeChanged(Json json) {
    record Tabs(List<String> names, int selected) {
      Tabs {
        selected = Math.min(selected, names.size() - 1);
      }
    }

    Entry entry = entry(json, "{'names':['a','b'],'selected':1,'x':1}");
    assertThat(Update.encode(json, entry, new Tabs(entry.value(Tabs.class).names(), 0)))
        .isEqualTo(entry.text().replace("1,", "0,"));
  }

  @EachCodec
  void setsMayReorderAndDeduplicateTheirElements(Json json) {
    String stored = "{'sorted':[{'sku':'c','x':3},{'sku':'a','x':1},{'sku':'b','x':2}]}";
    assertThat(update(json, stored, order -> {})).isEqualTo(stored);
    assertThat(update(json, stored, order -> order.sorted.removeFirst()))
        .isEqualTo("{'sorted':[{'sku':'b','x':2},{'sku':'c','x':3}]}");
    assertThat(update(json, "{'ids':[1,1]}", order -> order.ids.add(2))).isEqualTo("{'ids':[1,2]}");
    assertFails(
        json,
        "{'sorted':[{'sku':'a'},{'sku':'a','x':1}]}",
        order -> order.sorted.add(new Line("b", null)),
        "/sorted");
  }

  @EachCodec
  void memberIsNeverStoredUnderTwoSpellings(Json json) {
    assertThat(update(json, "{'title':'a','x':1}", order -> order.name = "b"))
        .isEqualTo("{'name':'b','x':1}");
    assertThat(update(json, "{'title':'a','x':1}", order -> order.name = null))
        .isEqualTo("{'x':1}");
    assertThat(update(json, "{'title':'','x':1}", order -> order.name = "b"))
        .isEqualTo("{'name':'b','x':1}");
    assertThat(update(json, "{'count':1,'x':1,'count':2}", order -> order.count++))
        .isEqualTo("{'x':1,'count':3}");

    Entry entry = entry(json, "{'inner':{'COUNT':1,'x':1}}");
    record Outer(
        @JsonFormat(with = JsonFormat.Feature.ACCEPT_CASE_INSENSITIVE_PROPERTIES) AnyCase inner) {}
    Outer value = entry.value(Outer.class);
    value.inner().count++;
    assertThat(Update.encode(json, entry, value)).isEqualTo("{\"inner\":{\"count\":2,\"x\":1}}");
  }

  @EachCodec
  void mergeThatWouldReadBackDifferentlyFails(Json json) {
    assertFails(json, "{'legacyCount':1}", order -> order.count = null, "/count");
    assertFails(json, "{'name':'a','title':'a'}", order -> order.name = "b", "/name");
  }

  @EachCodec
  void generatedDefaultsDoNotHideAnElementsIdentity(Json json) {
    Entry entry = entry(json, "{'generated':[{'n':1,'x':1},{'n':2,'x':2}]}");
    Order order = entry.value(Order.class);
    order.generated.removeFirst();
    assertThat(Update.encode(json, entry, order).replace('"', '\''))
        .isEqualTo("{'generated':[{'n':2,'x':2,'id':'%s'}]}", order.generated.getFirst().id);
  }

  @EachCodec
  void valueOfAnotherTypeFailsOnlyIfSomethingMustBeKept(Json json) {
    Entry complete = entry(json, "{ 'count': 1 }");
    complete.value(Order.class);
    assertThat(Update.encode(json, complete, 5)).isEqualTo("5");

    Entry partial = entry(json, "{'count':1,'x':1}");
    assertThat(Update.encode(json, partial, 5)).isEqualTo("5");
    partial.value(Order.class);
    assertThatThrownBy(() -> Update.encode(json, partial, Map.of())).hasMessageContaining("\"/x\"");
    assertThat(Update.encode(json, partial, new JsonText("5"))).isEqualTo("5");
  }

  @EachCodec
  void sharedEntryMergesThroughTheTypeOfTheNewValue(Json json) {
    Entry entry = entry(json, "{'count':1,'x':1}");
    Order order = entry.value(Order.class);
    Map<?, ?> map = entry.value(Map.class);
    order.count = 2;
    map.remove("x");
    assertThat(Update.encode(json, entry, order)).isEqualTo("{\"count\":2,\"x\":1}");
    assertThat(Update.encode(json, entry, map)).isEqualTo("{\"count\":1}");
  }

  @EachCodec
  void longArraysAreMatchedByHash(Json json) {
    String stored =
        IntStream.range(0, 20_000)
            .mapToObj(index -> "{'sku':'%d','x':%d}".formatted(index, index))
            .collect(Collectors.joining(",", "{'lines':[", "]}"));
    assertThat(update(json, stored, order -> Collections.reverse(order.lines)))
        .startsWith("{'lines':[{'sku':'19999','x':19999},")
        .hasSameSizeAs(stored);
  }
}
