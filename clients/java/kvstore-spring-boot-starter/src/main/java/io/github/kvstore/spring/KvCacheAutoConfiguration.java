package io.github.kvstore.spring;

import io.github.kvstore.client.KvClient;
import java.util.List;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.cache.CacheManager;
import org.springframework.cache.interceptor.CacheAspectSupport;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;

/** Configures a {@link KvCacheManager} if caching is enabled and no other provider is selected. */
@AutoConfiguration(
    after = KvAutoConfiguration.class,
    beforeName = {
      "org.springframework.boot.autoconfigure.cache.CacheAutoConfiguration",
      "org.springframework.boot.cache.autoconfigure.CacheAutoConfiguration"
    })
@ConditionalOnBean({CacheAspectSupport.class, KvClient.class})
@ConditionalOnMissingBean(value = CacheManager.class, name = "cacheResolver")
@ConditionalOnBooleanProperty(name = "kvstore.cache.enabled", matchIfMissing = true)
@ConditionalOnExpression("'${spring.cache.type:}'.isEmpty()")
public final class KvCacheAutoConfiguration {
  KvCacheAutoConfiguration() {}

  @Bean
  KvCacheManager cacheManager(
      KvClient client, KvProperties properties, ApplicationContext context) {
    var manager =
        new KvCacheManager(
            client,
            properties.cache(),
            TrustedClasses.packages(context, properties),
            context.getClassLoader());
    Binder.get(context.getEnvironment())
        .bind("spring.cache.cache-names", Bindable.listOf(String.class))
        .orElse(List.of())
        .forEach(manager::getCache);
    return manager;
  }
}
