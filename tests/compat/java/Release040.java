// An application written for release 0.4.0. Never edit it: if it fails, fix the client or the starter.

import io.github.kvstore.client.*;
import io.github.kvstore.spring.KvCacheKeyConverter;
import java.time.Duration;
import java.util.List;
import java.util.Map;

public class Release040 {
  public record Order(int total, List<String> tags) {}

  public static void main(String[] args) {
    try (KvClient client = KvClient.builder().timeout(Duration.ofMinutes(1)).build()) {
      indexes(client);
    }

    KvCacheKeyConverter totals = KvCacheKeyConverter.standard(key -> key instanceof Order order ? order.total() : key);
    KvCacheKeyConverter tenant = key -> "eu/" + totals.convert(key);
    expect(tenant.convert(7), tenant.convert(new Order(7, List.of())));
  }

  static void indexes(KvClient client) {
    client.batchPut(
        Map.of(
            "order/1", new Order(30, List.of("gift")),
            "order/2", new Order(10, List.of()),
            "order/3", new Order(20, List.of("gift"))));
    KeyRange orders = KeyRange.prefix("order/");
    QueryOptions byTotal = QueryOptions.orderBy("/total");

    try {
      client.queryCount(orders, byTotal);
      throw new AssertionError("an ordered query succeeded without an index");
    } catch (KvException error) {
      expect(true, error.metadata().containsKey("command"));
    }

    client.createIndex("by-total", IndexOptions.of("order/", "/total"));
    expect("by-total", client.async().listIndexes().join().get(0).name());
    expect(List.of("by-total"), client.explain(orders, byTotal).indexes());

    QueryOptions gifts = byTotal.withMembership(MembershipTest.contains("/tags", "gift"));
    expect(List.of("order/3", "order/1"), client.query(orders, gifts).map(Entry::key).toList());
    expect(2L, client.queryCount(orders, byTotal.withMembership(MembershipTest.oneOf("/total", List.of(10, 30)))));

    QueryPage first = client.queryPage(orders, byTotal.withLimit(2), "");
    QueryPage second = client.queryPage(orders, byTotal, first.nextPageToken().orElseThrow());
    expect("order/1", second.entries().get(0).key());
    expect(true, client.dropIndex("by-total"));
  }

  static void expect(Object expected, Object actual) {
    if (!expected.equals(actual)) {
      throw new AssertionError("expected " + expected + ", got " + actual);
    }
  }
}
