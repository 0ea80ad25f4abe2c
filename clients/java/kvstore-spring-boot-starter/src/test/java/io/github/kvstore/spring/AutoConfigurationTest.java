package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.PropertyNamingStrategies;
import com.fasterxml.jackson.databind.SerializationFeature;
import io.github.kvstore.client.AsyncKvClient;
import io.github.kvstore.client.CallHook;
import io.github.kvstore.client.ClientClosedException;
import io.github.kvstore.client.KvClient;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurationPackage;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.boot.test.context.runner.WebApplicationContextRunner;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.cache.support.NoOpCacheManager;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.http.converter.json.Jackson2ObjectMapperBuilder;
import org.springframework.session.MapSessionRepository;
import tools.jackson.databind.json.JsonMapper;

/** These tests need no node, because the client connects on first use. */
class AutoConfigurationTest {
  static final AutoConfigurations ALL =
      AutoConfigurations.of(
          KvAutoConfiguration.class,
          KvCacheAutoConfiguration.class,
          KvHealthAutoConfiguration.class,
          KvMetricsAutoConfiguration.class,
          KvSessionAutoConfiguration.class);

  @Configuration(proxyBeanMethods = false)
  @EnableCaching
  @AutoConfigurationPackage
  static class Caching {}

  record Person(String firstName) {}

  private final WebApplicationContextRunner runner =
      new WebApplicationContextRunner().withConfiguration(ALL).withUserConfiguration(Caching.class);

  @Test
  void configuresAllIntegrations() {
    runner.run(context ->
        assertThat(context)
            .hasSingleBean(KvClient.class)
            .hasSingleBean(AsyncKvClient.class)
            .hasSingleBean(KvCacheManager.class)
            .hasSingleBean(KvClientMetrics.class)
            .hasSingleBean(KvSessionRepository.class)
            .hasBean("springSessionRepositoryFilter")
            .hasBean("kvstoreHealthIndicator"));
  }

  @Test
  void integrationsNeedTheirLibraries() {
    new WebApplicationContextRunner()
        .withConfiguration(ALL)
        .withClassLoader(
            new FilteredClassLoader(
                "io.micrometer.core",
                "org.springframework.session",
                "org.springframework.boot.actuate",
                "org.springframework.boot.health",
                "tools.jackson"))
        .run(context ->
            assertThat(context)
                .hasSingleBean(KvClient.class)
                .doesNotHaveBean("cacheManager")
                .doesNotHaveBean("kvClientMetrics")
                .doesNotHaveBean("sessionRepository")
                .doesNotHaveBean("kvstoreHealthIndicator"));
  }

  @Test
  void hookBeansSeeTheClientsCalls() {
    List<String> ended = new ArrayList<>();
    CallHook hook = method -> new CallHook.Trace(null, null, error -> ended.add(method));
    runner
        .withBean(CallHook.class, () -> hook)
        .run(context -> {
          KvClient client = context.getBean(KvClient.class);
          client.close(); // The call then ends without a connection.
          assertThatThrownBy(() -> client.get("a")).isInstanceOf(ClientClosedException.class);
          assertThat(ended).containsExactly("Get");
        });
  }

  @Test
  void backsOffForUserBeans() {
    runner
        .withBean("mine", KvClient.class, () -> KvClient.builder().build())
        .withBean(NoOpCacheManager.class)
        .withBean(MapSessionRepository.class, () -> new MapSessionRepository(new HashMap<>()))
        .withBean("kvstoreHealthContributor", Object.class)
        .run(context ->
            assertThat(context)
                .hasSingleBean(KvClient.class)
                .doesNotHaveBean(KvCacheManager.class)
                .doesNotHaveBean(KvSessionRepository.class)
                .doesNotHaveBean("springSessionRepositoryFilter")
                .doesNotHaveBean("kvstoreHealthIndicator"));
  }

  @Test
  void propertiesDisableIntegrations() {
    for (String cache : List.of("kvstore.cache.enabled=false", "spring.cache.type=none")) {
      runner
          .withPropertyValues(cache)
          .run(context -> assertThat(context).getFailure().hasMessageContaining("CacheManager"));
    }
    runner
        .withPropertyValues(
            "kvstore.session.enabled=false", "management.health.kvstore.enabled=false")
        .run(context ->
            assertThat(context)
                .doesNotHaveBean(KvSessionRepository.class)
                .doesNotHaveBean("kvstoreHealthIndicator"));
  }

  @Test
  void misspelledPropertiesFailStartup() {
    for (String name :
        List.of(
            "kvstore.endpoint",
            "kvstore.security.dir",
            "kvstore.cahce.ttl",
            "kvstore.cache.caches.users.tll")) {
      runner
          .withPropertyValues(name + "=1")
          .run(context ->
              assertThat(context)
                  .getFailure()
                  .rootCause()
                  .hasMessageContainingAll(name, "no such property"));
    }
  }

  @Test
  void invalidValuesFailStartup() {
    for (String property :
        List.of(
            "kvstore.cache.ttl=-1",
            "kvstore.cache.key-prefix=",
            "kvstore.timeout=0",
            "kvstore.endpoints=ftp://x",
            "spring.session.timeout=0")) {
      runner.withPropertyValues(property).run(context -> assertThat(context).hasFailed());
    }
  }

  @Test
  void acceptsServerVariablesAndTheEarlierStoresSettings() {
    Map<String, Object> variables =
        Map.of(
            "KVSTORE",
            "/bin/kvstore",
            "KVSTORE_PORT",
            "tcp://a:1",
            "KVSTORE_HTTP",
            "x",
            "KVSTORE_SECURITY_DIR",
            "",
            "KVSTORE_TIMEOUT",
            "30",
            "KVSTORE_ENDPOINTS",
            "127.0.0.1:1,127.0.0.1:2");
    runner
        .withPropertyValues(
            "kvstore.node.id=n1",
            "kvstore.hashRing.replication-factor=3",
            "kvstore.endpoints[0]=overridden:1")
        .withInitializer(context ->
            context
                .getEnvironment()
                .getPropertySources()
                .addFirst(new SystemEnvironmentPropertySource("systemEnvironment", variables)))
        .run(context -> {
          KvProperties properties = context.getBean(KvProperties.class);
          assertThat(properties.endpoints()).containsExactly("127.0.0.1:1", "127.0.0.1:2");
          assertThat(properties.timeout()).hasSeconds(30);
          assertThat(properties.securityDir()).isEmpty();
        });
  }

  @Test
  void ignoresAVariableNamedLikeThePrefix() {
    var bare =
        runner.withInitializer(context ->
            context
                .getEnvironment()
                .getPropertySources()
                .addFirst(
                    new SystemEnvironmentPropertySource(
                        "systemEnvironment", Map.of("KVSTORE", "/bin/kvstore"))));
    bare.run(context -> assertThat(context.getBean(KvProperties.class).timeout()).hasSeconds(5));
    bare.withPropertyValues("kvstore.endpoint=a:1")
        .run(context ->
            assertThat(context).getFailure().rootCause().hasMessageContaining("no such property"));
  }

  @Test
  void usesTheApplicationsMapper() {
    var jackson2 =
        runner.withBean(
            ObjectMapper.class,
            () ->
                new ObjectMapper().setPropertyNamingStrategy(PropertyNamingStrategies.SNAKE_CASE));
    jackson2.run(context ->
        assertThat(context.getBean(KvClient.class).codec().encode(new Person("Ada")))
            .contains("first_name"));
    jackson2
        .withBean(
            JsonMapper.class,
            () ->
                JsonMapper.builder()
                    .propertyNamingStrategy(
                        tools.jackson.databind.PropertyNamingStrategies.KEBAB_CASE)
                    .build())
        .run(context ->
            assertThat(context.getBean(KvClient.class).codec().encode(new Person("Ada")))
                .contains("first-name"));
  }

  @Test
  void applicationsMapperIsExact() {
    String document = "[0.12345678901234567890123,1.5]";
    for (var withMapper :
        List.of(
            runner.withBean(
                ObjectMapper.class,
                () ->
                    Jackson2ObjectMapperBuilder.json()
                        .featuresToDisable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
                        .build()),
            runner.withBean(JsonMapper.class, () -> new JsonMapper()))) {
      withMapper.run(context -> {
        var codec = context.getBean(KvClient.class).codec();
        assertThatThrownBy(() -> codec.decode("19.99", int.class)).hasMessageContaining("19.99");
        assertThat(codec.encode(codec.decode(document, Object.class))).isEqualTo(document);
        assertThat(codec.encode(Instant.EPOCH)).isEqualTo("\"1970-01-01T00:00:00Z\"");
      });
    }
  }

  @Test
  void sessionTimeoutFollowsBootsProperties() {
    var servlet = runner.withPropertyValues("server.servlet.session.timeout=90");
    servlet.run(context ->
        assertThat(
                context.getBean(KvSessionRepository.class).createSession().getMaxInactiveInterval())
            .hasSeconds(90));
    servlet
        .withPropertyValues("spring.session.timeout=2h")
        .run(context ->
            assertThat(
                    context
                        .getBean(KvSessionRepository.class)
                        .createSession()
                        .getMaxInactiveInterval())
                .hasHours(2));
  }

  @Test
  void ideMetadataDescribesEveryProperty() throws Exception {
    Path classes =
        Path.of(KvProperties.class.getProtectionDomain().getCodeSource().getLocation().toURI());
    JsonNode properties =
        new ObjectMapper()
            .readTree(classes.resolve("META-INF/spring-configuration-metadata.json").toFile())
            .get("properties");
    assertThat(properties.findValuesAsText("name"))
        .contains("kvstore.endpoints", "kvstore.cache.ttl");
    assertThat(properties).allMatch(property -> property.has("description"));
  }
}
