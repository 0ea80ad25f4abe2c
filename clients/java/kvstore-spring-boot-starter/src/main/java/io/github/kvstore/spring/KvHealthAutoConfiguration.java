package io.github.kvstore.spring;

import io.github.kvstore.client.KvClient;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.health.contributor.AbstractHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/**
 * Configures the {@code kvstore} health indicator. The check is a linearizable read, so it fails
 * without a quorum or valid credentials, but not when one node of three is down.
 */
@AutoConfiguration(after = KvAutoConfiguration.class)
@ConditionalOnSingleCandidate(KvClient.class)
@ConditionalOnMissingBean(name = {"kvstoreHealthIndicator", "kvstoreHealthContributor"})
// Equivalent to @ConditionalOnEnabledHealthIndicator, whose package differs between Boot 3 and 4.
@ConditionalOnExpression(
    "${management.health.kvstore.enabled:${management.health.defaults.enabled:true}}")
public final class KvHealthAutoConfiguration {
  KvHealthAutoConfiguration() {}

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(org.springframework.boot.actuate.health.HealthIndicator.class)
  static class Boot3Configuration {
    @Bean
    org.springframework.boot.actuate.health.HealthIndicator kvstoreHealthIndicator(
        KvClient client, KvProperties properties) {
      return new org.springframework.boot.actuate.health.AbstractHealthIndicator(
          "kvstore health check failed") {
        @Override
        protected void doHealthCheck(
            org.springframework.boot.actuate.health.Health.Builder health) {
          client.get(properties.healthKey());
          health.up();
        }
      };
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(HealthIndicator.class)
  static class Boot4Configuration {
    @Bean
    HealthIndicator kvstoreHealthIndicator(KvClient client, KvProperties properties) {
      return new AbstractHealthIndicator("kvstore health check failed") {
        @Override
        protected void doHealthCheck(Health.Builder health) {
          client.get(properties.healthKey());
          health.up();
        }
      };
    }
  }
}
