package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvTest;
import io.github.kvstore.client.KvTestServer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Configuration;
import org.springframework.test.annotation.DirtiesContext;

@SpringBootTest(
    webEnvironment = SpringBootTest.WebEnvironment.NONE,
    properties = {"kvstore.endpoints=not an address", "kvstore.timeout=30s"})
@KvTest(settings = "kvstore.node.id=spring")
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class TestServerContextTest {
  @Configuration(proxyBeanMethods = false)
  @ImportAutoConfiguration(KvAutoConfiguration.class)
  static class Application {}

  private static final List<Path> LOGS = new ArrayList<>();

  @Test
  @DirtiesContext
  void applicationUsesTheTestServer(
      @Autowired KvClient client,
      @Autowired KvTestServer server,
      @Autowired KvProperties properties) {
    LOGS.add(server.log());

    assertThat(client.stats().getNode()).isEqualTo("spring");
    assertThat(properties.endpoints()).containsExactly(server.endpoint());
  }

  @AfterAll
  static void serverStoppedWithItsContext() {
    assertThat(LOGS.get(0)).doesNotExist();
  }
}
