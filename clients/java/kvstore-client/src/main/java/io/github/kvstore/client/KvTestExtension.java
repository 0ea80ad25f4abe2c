package io.github.kvstore.client;

import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ExtensionContext.Namespace;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;

/** Resolves the parameters of a {@link KvTest} class. */
final class KvTestExtension implements ParameterResolver {
  private static final Namespace NAMESPACE = Namespace.create(KvTestExtension.class);
  private static final Set<Class<?>> TYPES =
      Set.of(KvClient.class, AsyncKvClient.class, KvTestServer.class);
  private static final String SPRING_EXTENSION =
      "org.springframework.test.context.junit.jupiter.SpringExtension";
  private static final String STARTER_CLASS =
      "/io/github/kvstore/spring/KvTestCustomizerFactory.class";

  @SuppressWarnings("deprecation") // JUnit before 5.13 closes only a CloseableResource.
  private record Resource(KvTestServer server)
      implements AutoCloseable, ExtensionContext.Store.CloseableResource {
    @Override
    public void close() {
      server.close();
    }
  }

  @Override
  public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
    return TYPES.contains(parameter.getParameter().getType()) && !isManagedBySpring(context);
  }

  @Override
  public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
    KvTestServer server = serverFor(context);

    Class<?> type = parameter.getParameter().getType();
    if (type == KvTestServer.class) {
      return server;
    }
    return type == KvClient.class ? server.client() : server.client().async();
  }

  /** A store also searches its ancestors, so a test finds a node that its class has started. */
  @SuppressWarnings("deprecation") // Spring Boot 3.5 uses JUnit 5, which lacks computeIfAbsent.
  private static KvTestServer serverFor(ExtensionContext context) {
    String[] settings =
        testClasses(context)
            .flatMap(type -> AnnotationSupport.findAnnotation(type, KvTest.class).stream())
            .findFirst()
            .orElseThrow()
            .settings();

    return context
        .getStore(NAMESPACE)
        .getOrComputeIfAbsent(
            List.of(settings), _ -> new Resource(KvTestServer.start(settings)), Resource.class)
        .server();
  }

  /** The starter runs the node of a Spring test, because a cached context outlives the class. */
  private static boolean isManagedBySpring(ExtensionContext context) {
    return KvTestExtension.class.getResource(STARTER_CLASS) != null
        && testClasses(context)
            .flatMap(type ->
                AnnotationSupport.findRepeatableAnnotations(type, ExtendWith.class).stream())
            .flatMap(annotation -> Stream.of(annotation.value()))
            .anyMatch(extension -> extension.getName().equals(SPRING_EXTENSION));
  }

  /** Returns the test class, followed by the classes in which it is nested. */
  private static Stream<Class<?>> testClasses(ExtensionContext context) {
    return Stream.iterate(context, Objects::nonNull, child -> child.getParent().orElse(null))
        .flatMap(ancestor -> ancestor.getTestClass().stream());
  }
}
