package io.github.kvstore.spring;

import io.github.kvstore.client.KvClient;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.Advisor;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.cache.CacheManager;
import org.springframework.cache.interceptor.BeanFactoryCacheOperationSourceAdvisor;
import org.springframework.cache.interceptor.CacheAspectSupport;
import org.springframework.cache.interceptor.CacheOperationSource;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Role;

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
  // Bound separately, because a new component of KvProperties.Cache would break record patterns.
  static final ConfigurationPropertyName TRANSACTION_AWARE =
      ConfigurationPropertyName.of("kvstore.cache.transaction-aware");

  KvCacheAutoConfiguration() {}

  @Bean
  KvCacheManager cacheManager(
      KvClient client,
      KvProperties properties,
      ApplicationContext context,
      ObjectProvider<KvCacheSerializer> serializer,
      ObjectProvider<KvCacheKeyConverter> keys) {
    Binder binder = Binder.get(context.getEnvironment());
    boolean transactionAware =
        binder.bind(TRANSACTION_AWARE, Bindable.of(Boolean.class)).orElse(false);

    var manager =
        new KvCacheManager(
            client,
            properties.cache(),
            TrustedClasses.packages(context, properties),
            context.getClassLoader(),
            serializer.getIfAvailable(),
            keys.getIfAvailable(KvCacheKeyConverter::standard),
            transactionAware);
    binder
        .bind("spring.cache.cache-names", Bindable.listOf(String.class))
        .orElse(List.of())
        .forEach(manager::getCache);
    return manager;
  }

  /**
   * Moves the completion of a cached method's future to a cache thread. Spring puts and evicts on
   * the completing thread, which would block the common pool or an event loop. This advisor runs
   * inside Spring's, because it has the lowest precedence and is registered later.
   */
  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  @ConditionalOnSingleCandidate(CacheOperationSource.class)
  static Advisor kvCacheFutureAdvisor(CacheOperationSource operations, ApplicationContext context) {
    var executor = new CacheExecutor(context.getClassLoader());
    MethodInterceptor handOver =
        invocation -> {
          Object result = invocation.proceed();
          boolean replaceable =
              invocation.getMethod().getReturnType().isAssignableFrom(CompletableFuture.class);
          return replaceable && result instanceof CompletableFuture<?> future && !future.isDone()
              ? future.whenCompleteAsync((value, error) -> {}, executor)
              : result;
        };

    var advisor = new BeanFactoryCacheOperationSourceAdvisor();
    advisor.setCacheOperationSource(operations);
    advisor.setAdvice(handOver);
    return advisor;
  }
}
