package io.github.kvstore.spring;

import java.util.List;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;
import org.springframework.boot.context.properties.bind.BindException;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.PropertySourcesPlaceholdersResolver;
import org.springframework.boot.context.properties.bind.UnboundConfigurationPropertiesException;
import org.springframework.boot.context.properties.bind.handler.NoUnboundElementsBindHandler;
import org.springframework.boot.context.properties.source.ConfigurationProperty;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.context.properties.source.InvalidConfigurationPropertyValueException;
import org.springframework.core.env.Environment;
import org.springframework.core.env.SystemEnvironmentPropertySource;

/**
 * Rejects misspelled properties. {@code ignoreUnknownFields = false} is too strict, because an
 * application may still have the earlier Spring Boot store's settings under the same prefix.
 */
final class UnknownProperties {
  private static final List<ConfigurationPropertyName> SERVER_SECTIONS =
      Stream.of("cluster", "compaction", "grpc", "hash-ring", "node", "raft", "storage")
          .map(section -> ConfigurationPropertyName.of("kvstore." + section))
          .toList();

  private UnknownProperties() {}

  static void reject(Environment environment) {
    // The server, the CLI and Kubernetes service links all define KVSTORE_* variables.
    var handler =
        new NoUnboundElementsBindHandler(
            BindHandler.DEFAULT,
            source -> !(source.getUnderlyingSource() instanceof SystemEnvironmentPropertySource));
    // Hide a variable named just KVSTORE, which would abort the binding before the check.
    var sources =
        StreamSupport.stream(ConfigurationPropertySources.get(environment).spliterator(), false)
            .map(source -> source.filter(name -> name.getNumberOfElements() > 1))
            .toList();
    try {
      new Binder(sources, new PropertySourcesPlaceholdersResolver(environment))
          .bind("kvstore", Bindable.of(KvProperties.class), handler);
    } catch (BindException e) {
      if (!(e.getCause() instanceof UnboundConfigurationPropertiesException unbound)) {
        throw e;
      }
      for (ConfigurationProperty property : unbound.getUnboundProperties()) {
        if (!property.getName().equals(KvCacheAutoConfiguration.TRANSACTION_AWARE)
            && SERVER_SECTIONS.stream()
                .noneMatch(section -> section.isAncestorOf(property.getName()))) {
          throw new InvalidConfigurationPropertyValueException(
              property.getName().toString(),
              property.getValue(),
              "The kvstore starter has no such property. Check its spelling, or remove it.");
        }
      }
    }
  }
}
