package io.github.kvstore.spring;

import com.fasterxml.jackson.databind.ObjectMapper;
import io.github.kvstore.client.AsyncKvClient;
import io.github.kvstore.client.CallHook;
import io.github.kvstore.client.CallListener;
import io.github.kvstore.client.Jackson2Codec;
import io.github.kvstore.client.Jackson3Codec;
import io.github.kvstore.client.JsonCodec;
import io.github.kvstore.client.KvClient;
import java.nio.file.Path;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.context.properties.ConfigurationPropertiesBindHandlerAdvisor;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;
import org.springframework.util.StringUtils;
import tools.jackson.databind.json.JsonMapper;

/** Configures a {@link KvClient} from {@link KvProperties} and the application's JSON mapper. */
@AutoConfiguration(
    afterName = {
      "org.springframework.boot.autoconfigure.jackson.JacksonAutoConfiguration",
      "org.springframework.boot.jackson.autoconfigure.JacksonAutoConfiguration",
      "org.springframework.boot.jackson2.autoconfigure.Jackson2AutoConfiguration"
    })
@EnableConfigurationProperties(KvProperties.class)
public final class KvAutoConfiguration {
  KvAutoConfiguration(Environment environment) {
    UnknownProperties.reject(environment);
  }

  @Bean
  static ConfigurationPropertiesBindHandlerAdvisor kvDefaultsAdvisor() {
    return DefaultsBindHandler::new;
  }

  @Bean
  @ConditionalOnMissingBean
  KvClient kvClient(
      KvProperties properties,
      ObjectProvider<JsonCodec> codec,
      ObjectProvider<CallHook> hooks,
      ObjectProvider<CallListener> listeners,
      ObjectProvider<KvClientCustomizer> customizers) {
    var builder = KvClient.builder().timeout(properties.timeout()).routing(properties.routing());
    if (!properties.endpoints().isEmpty()) {
      builder.endpoints(properties.endpoints());
    }
    if (StringUtils.hasText(properties.securityDir())) {
      builder.securityDirectory(Path.of(properties.securityDir()));
    }
    codec.ifAvailable(builder::codec);
    hooks.orderedStream().forEach(builder::hook);
    listeners.orderedStream().forEach(builder::listener);
    customizers.orderedStream().forEach(customizer -> customizer.customize(builder));
    return builder.build();
  }

  /** The blocking client owns the connections, so this bean has nothing to close. */
  @Bean(destroyMethod = "")
  @ConditionalOnMissingBean
  @ConditionalOnSingleCandidate(KvClient.class)
  AsyncKvClient asyncKvClient(KvClient client) {
    return client.async();
  }

  @Bean
  @ConditionalOnMissingBean
  @ConditionalOnBean(ObjectMapper.class)
  JsonCodec kvJackson2Codec(ObjectMapper objectMapper) {
    return new Jackson2Codec(objectMapper);
  }

  /** Nested configurations are processed first, so Jackson 3 takes precedence, as in Boot 4. */
  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(JsonMapper.class)
  static class Jackson3Configuration {
    @Bean
    @ConditionalOnMissingBean
    @ConditionalOnBean(JsonMapper.class)
    JsonCodec kvJackson3Codec(JsonMapper jsonMapper) {
      return new Jackson3Codec(jsonMapper);
    }
  }
}
