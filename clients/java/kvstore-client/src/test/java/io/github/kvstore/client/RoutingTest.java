package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.KeyGroups;
import io.github.kvstore.v1.RingNode;
import io.grpc.Status;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HexFormat;
import org.junit.jupiter.api.Test;

class RoutingTest extends FakeNodeFixture {
  private final ScriptedService leader = new ScriptedService();
  private final ScriptedService follower = new ScriptedService();

  private KvClient routedClient() throws InterruptedException {
    var ring = service.ring.toBuilder().setShards(1);
    ring.addNodesBuilder().setAddress(serve(leader)).setUp(true);
    ring.addNodesBuilder().setAddress(serve(follower)).setUp(true);
    ring.addPlacementsBuilder().setLeader(0).addReplicas(0).addReplicas(1);
    service.ring = ring.build();
    KvClient client = own(builder(serve(service)).routing(true).build());
    await(() -> client.get("a").isPresent() && leader.gets.get() > 0 && follower.gets.get() > 0);
    return client;
  }

  @Test
  void writesGoToTheLeaderAndStaleReadsToTheEndpoint() throws Exception {
    KvClient client = routedClient();
    service.gets.set(0);
    for (int i = 0; i < 10; i++) {
      client.put("a", 1);
      client.get("a", GetOptions.consistency(Consistency.STALE));
    }
    assertThat(leader.puts).hasSize(10);
    assertThat(service.gets).hasValue(10);
  }

  @Test
  void failedLeaderIsBypassedAndReplaced() throws Exception {
    KvClient client = routedClient();
    leader.failures.add(Status.UNAVAILABLE.asException());
    client.put("a", 1);
    assertThat(service.puts).hasSize(1).isEqualTo(leader.puts);
    var ring = service.ring.toBuilder();
    ring.getPlacementsBuilder(0).setLeader(1);
    service.ring = ring.build();
    await(() -> client.put("a", 1) > 0 && !follower.puts.isEmpty());
  }

  @Test
  void frozenFollowerFailsNoRead() throws Exception {
    KvClient client = routedClient().withTimeout(Duration.ofSeconds(6));
    follower.frozen = true;
    follower.gets.set(0);
    while (follower.gets.get() == 0) {
      assertThat(client.get("a")).isPresent();
    }
  }

  @Test
  void manyConcurrentWritesAlsoUseFollowers() throws Exception {
    KvClient client = routedClient();
    leader.frozen = true;
    for (int i = 0; i < 200; i++) {
      client.async().put("a", 1);
    }
    await(() -> leader.puts.size() + follower.puts.size() == 200);
    assertThat(follower.puts).hasSizeBetween(1, 200 - 128);
  }

  @Test
  void shardsMatchTheSharedVectors() throws IOException {
    for (JsonNode vector : vectors("../../../tests/data/shard_of.json")) {
      String key = vector.get("key").asText();
      assertThat(HexFormat.of().toHexDigits(XxHash64.hash(key.getBytes(UTF_8))))
          .isEqualTo(vector.get("xxh64").asText());
      for (var shard : vector.get("shards").properties()) {
        assertThat(Ring.shardOf(key, Integer.parseInt(shard.getKey())))
            .isEqualTo(shard.getValue().asInt());
      }
    }
    for (JsonNode vector : vectors("../../conformance/routing/key_groups.json")) {
      var rule =
          KeyGroups.newBuilder()
              .setDelimiter(vector.get("delimiter").asText())
              .setSegments(vector.get("segments").asInt())
              .build();
      assertThat(Ring.groupOf(vector.get("key").asText(), rule))
          .isEqualTo(vector.get("group").asText());
    }
  }

  private static JsonNode vectors(String path) throws IOException {
    return new ObjectMapper().readTree(Path.of(path).toFile());
  }

  @Test
  void inconsistentRingsAreIgnored() {
    var ring = GetRingResponse.newBuilder().setShards(1).addNodes(RingNode.getDefaultInstance());
    assertThat(Ring.parse(ring.build())).isNull();
    ring.addPlacementsBuilder().addReplicas(-1);
    assertThat(Ring.parse(ring.build())).isNull();
  }
}
