package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.function.Function;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class IfUnchangedTest {
  @Test
  void everyConditionalCallAcceptsOnlyTheCurrentEntry(KvTestServer server) {
    KvClient client = server.client().withTimeout(Duration.ofSeconds(30));
    List<Consumer<Optional<Entry>>> writes =
        List.of(
            entry -> client.put("a", 1, PutOptions.ifUnchanged(entry).withKeepTtl()),
            entry -> client.putRaw("a", new byte[1], PutOptions.ifUnchanged(entry)),
            entry -> client.mergePatch("a", Map.of("n", 1), PatchOptions.ifUnchanged(entry)),
            entry ->
                client.jsonPatch(
                    "a",
                    List.of(Map.of("op", "add", "path", "/n", "value", 1)),
                    PatchOptions.ifUnchanged(entry)),
            entry -> client.touch("a", Duration.ofHours(1), WriteOptions.ifUnchanged(entry)),
            entry -> client.persist("a", WriteOptions.ifUnchanged(entry)),
            entry -> client.delete("a", WriteOptions.ifUnchanged(entry)));

    Optional<Entry> missing = client.get("a");
    client.batchPut(Map.of("a", 0, "b", 0));
    Optional<Entry> stale = client.get("a");
    Optional<Entry> other = client.get("b");

    for (var write : writes) {
      client.put("a", Map.of());
      assertThatThrownBy(() -> write.accept(missing)).isInstanceOf(VersionMismatchException.class);
      assertThatThrownBy(() -> write.accept(stale)).isInstanceOf(VersionMismatchException.class);
      assertThatThrownBy(() -> write.accept(other)).isInstanceOf(InvalidArgumentException.class);
      write.accept(client.get("a"));
    }

    Function<Optional<Entry>, Boolean> commits =
        entry ->
            client
                .txn(Txn.create().when(Condition.unchanged("a", entry)).then(Op.put("a", 1)))
                .succeeded();
    assertThat(commits.apply(missing)).isTrue();
    assertThat(commits.apply(missing)).isFalse();
    assertThat(commits.apply(stale)).isFalse();
    assertThat(commits.apply(client.get("a"))).isTrue();
    assertThatThrownBy(() -> commits.apply(other)).isInstanceOf(InvalidArgumentException.class);

    Optional<Entry> buffered =
        client.transact(tx -> {
          tx.put("a", 2);
          return tx.get("a");
        });
    assertThatThrownBy(() -> commits.apply(buffered)).hasMessageContaining("get the key again");
  }
}
