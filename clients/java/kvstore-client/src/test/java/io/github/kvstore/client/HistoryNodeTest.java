package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Key history and rollbacks against a real node. */
@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class HistoryNodeTest {
  @Test
  void recordsAndRollsBack(KvClient injected) {
    KvClient client = injected.withTimeout(Duration.ofSeconds(60));
    Duration hour = Duration.ofHours(1);
    long first = client.putText("c/a", "[ 1 ]", PutOptions.ttl(hour));
    HistoryPolicy policy =
        client.enableHistory("c/", HistoryLimits.defaults().withVersions(9).withKeep(hour));
    assertThat(policy.versions()).isEqualTo(9);
    assertThat(policy.keep()).isEqualTo(hour);

    long second = client.putRaw("c/a", new byte[] {-1}, PutOptions.defaults().withComment("break"));
    client.transact(transaction -> {
      transaction.delete("c/a");
      transaction.setComment("remove");
      return null;
    });
    assertThat(client.historyPrefix("c/", HistoryOptions.defaults().withDeletedOnly()))
        .map(KeyVersion::entry)
        .containsExactly(Optional.empty());

    assertThatThrownBy(() -> client.rollback("c/a", first, RollbackOptions.ifVersion(second)))
        .isInstanceOf(VersionMismatchException.class);
    long revived =
        client.rollback("c/a", first, RollbackOptions.ifVersion(0).withoutTtl().withComment("fix"));
    KeyVersion newest = client.getVersion("c/a", revived).orElseThrow();
    assertThat(newest.entry().orElseThrow().ttl()).isEmpty();
    assertThat(client.history("c/a", HistoryOptions.defaults().withPageSize(3)))
        .map(version -> version.operation() + ":" + version.comment())
        .containsExactly("ROLLBACK:fix", "DELETE:remove", "PUT:break", "EXISTING:");

    client.getAt("c/a", newest.time()); // Dates all later writes after that time.
    client.batchPut(Map.of("c/a", 2, "c/b", 3));
    RollbackPlan plan = client.planRollback("c/", newest.time());
    assertThat(client.async().applyRollback(plan).join()).isEqualTo(2);
    assertThat(client.range(KeyRange.prefix("c/"))).map(Entry::text).containsExactly("[ 1 ]");

    assertThat(client.purgeHistory("c/a")).isEqualTo(5);
    assertThat(client.getVersion("c/a", first)).isEmpty();
    assertThat(client.disableHistory("c/")).isTrue();
  }
}
