// An application written for release 0.6.0. Never edit it: if it fails, fix the client.

import io.github.kvstore.client.*;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;

public class Release060 {
  public record Order(String placed, int total) {}

  public static void main(String[] args) {
    try (KvClient client = KvClient.builder().timeout(Duration.ofMinutes(1)).build()) {
      client.enableHistory("config/", HistoryLimits.defaults().withVersions(5));
      long good = client.put("config/pool", 10);
      long bad = client.put("config/pool", 0, PutOptions.defaults().withComment("shrink"));
      client.rollback("config/pool", good, RollbackOptions.ifUnchanged(client.get("config/pool")));

      List<String> operations = client.history("config/pool").map(change -> change.operation().toString()).toList();
      Release040.expect(List.of("ROLLBACK", "PUT", "PUT"), operations);
      Release040.expect("shrink", client.getVersion("config/pool", bad).orElseThrow().comment());

      client.batchPut(
          Map.of(
              "tenants/a/orders/1", new Order("2026-01-01T13:00:00+02:00", 5),
              "tenants/a/orders/2", new Order("2026-01-01T11:00:00-02:00", 8)));
      client.createIndex("orders", IndexOptions.ofPattern("tenants/*/orders/", FieldExpressions.time("/placed")));

      FieldTest morning = FieldTest.less("/placed", Instant.parse("2026-01-01T12:00:00Z"));
      AggregateOptions revenue = AggregateOptions.of("/total").withFilter(morning).withAsTime("/placed");
      AggregateGroup group = client.aggregate(KeyRange.prefix("tenants/a/orders/"), revenue).get(0);
      Release040.expect(5, group.fields().get("/total").sum().orElseThrow().intValueExact());
    }
  }
}
