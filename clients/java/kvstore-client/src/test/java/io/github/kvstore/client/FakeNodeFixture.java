package io.github.kvstore.client;

import io.github.kvstore.v1.KvServiceGrpc;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Timeout;

/** Creates fake nodes and clients that ignore the environment, and closes them after each test. */
@Timeout(120)
abstract class FakeNodeFixture {
  final ScriptedService service = new ScriptedService();
  private final List<AutoCloseable> resources = new ArrayList<>();

  <T extends AutoCloseable> T own(T resource) {
    resources.add(0, resource);
    return resource;
  }

  String serve(KvServiceGrpc.KvServiceImplBase implementation) {
    return own(new FakeNode(implementation)).address();
  }

  static KvClientBuilder builder(String... endpoints) {
    return KvClient.builder()
        .environment(Map.of())
        .endpoints(endpoints)
        .routing(false)
        .timeout(Duration.ofSeconds(60));
  }

  KvClient connect(String... endpoints) {
    return own(builder(endpoints).build());
  }

  static void await(BooleanSupplier condition) throws InterruptedException {
    while (!condition.getAsBoolean()) {
      Thread.sleep(5);
    }
  }

  @AfterEach
  void closeResources() throws Exception {
    for (AutoCloseable resource : resources) {
      resource.close();
    }
  }
}
