package io.github.kvstore.spring;

import io.github.kvstore.client.KvTest;
import io.github.kvstore.client.KvTestServer;
import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.support.DefaultSingletonBeanRegistry;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.TestContextAnnotationUtils;

/**
 * Gives the application context of a {@link KvTest} class a node. Only spring-test loads this
 * class, and the client's JUnit extension detects it by name.
 */
final class KvTestCustomizerFactory implements ContextCustomizerFactory {
  private static final String NAME = "kvTestServer";

  @Override
  public ContextCustomizer createContextCustomizer(
      Class<?> testClass, List<ContextConfigurationAttributes> attributes) {
    KvTest annotation = TestContextAnnotationUtils.findMergedAnnotation(testClass, KvTest.class);
    return annotation == null ? null : new Customizer(List.of(annotation.settings()));
  }

  /** A record, because Spring reuses a context only for classes with equal customizers. */
  private record Customizer(List<String> settings) implements ContextCustomizer {
    @Override
    public void customizeContext(
        ConfigurableApplicationContext context, MergedContextConfiguration configuration) {
      var beans = (DefaultSingletonBeanRegistry) context.getBeanFactory();
      KvTestServer server = KvTestServer.start(settings.toArray(String[]::new));

      // Beans are destroyed in reverse order, so the node outlives the beans that use it.
      beans.registerDisposableBean(NAME, server::close);
      beans.registerSingleton(NAME, server);

      KvClientCustomizer redirect = server::redirect;
      beans.registerSingleton(NAME + "Redirect", redirect);

      // An application that defines its own client can build it from these properties.
      Map<String, Object> properties =
          Map.of("kvstore.endpoints", server.endpoint(), "kvstore.security-dir", "");
      context
          .getEnvironment()
          .getPropertySources()
          .addFirst(new MapPropertySource(NAME, properties));
    }
  }
}
