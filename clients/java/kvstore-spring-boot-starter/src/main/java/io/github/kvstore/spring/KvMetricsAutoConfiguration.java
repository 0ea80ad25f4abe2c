package io.github.kvstore.spring;

import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.binder.MeterBinder;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.context.annotation.Bean;

/** Publishes client and cache metrics when Micrometer is present. */
@AutoConfiguration(after = KvCacheAutoConfiguration.class)
@ConditionalOnClass(MeterRegistry.class)
public final class KvMetricsAutoConfiguration {
  KvMetricsAutoConfiguration() {}

  @Bean
  @ConditionalOnMissingBean
  KvClientMetrics kvClientMetrics() {
    return new KvClientMetrics();
  }

  @Bean
  @ConditionalOnSingleCandidate(KvCacheManager.class)
  @ConditionalOnMissingBean(name = "kvCacheMetrics")
  MeterBinder kvCacheMetrics(KvCacheManager caches) {
    // Boot's own cache metrics cover only the caches that exist at startup.
    return registry ->
        caches.onLookup((cache, result) ->
            registry.counter("kvstore.cache.gets", "cache", cache, "result", result).increment());
  }
}
