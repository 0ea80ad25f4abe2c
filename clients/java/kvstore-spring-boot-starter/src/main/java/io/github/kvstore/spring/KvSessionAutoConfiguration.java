package io.github.kvstore.spring;

import io.github.kvstore.client.KvClient;
import java.time.temporal.ChronoUnit;
import java.util.stream.Stream;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnWebApplication;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.session.SessionIdGenerator;
import org.springframework.session.SessionRepository;
import org.springframework.session.config.SessionRepositoryCustomizer;
import org.springframework.session.config.annotation.web.http.EnableSpringHttpSession;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.StringUtils;

/** Stores servlet sessions in kvstore if Spring Session is present without another store. */
@AutoConfiguration(
    after = KvAutoConfiguration.class,
    beforeName = {KvSessionAutoConfiguration.BOOT_3, KvSessionAutoConfiguration.BOOT_4})
@ConditionalOnClass(SessionRepository.class)
@ConditionalOnMissingClass({
  "com.hazelcast.spring.session.HazelcastIndexedSessionRepository",
  "org.mongodb.spring.session.MongoIndexedSessionRepository",
  "org.springframework.session.data.mongo.MongoIndexedSessionRepository",
  "org.springframework.session.data.redis.RedisSessionRepository",
  "org.springframework.session.hazelcast.HazelcastIndexedSessionRepository",
  "org.springframework.session.jdbc.JdbcIndexedSessionRepository"
})
@ConditionalOnWebApplication(type = ConditionalOnWebApplication.Type.SERVLET)
@ConditionalOnBean(KvClient.class)
@ConditionalOnMissingBean(SessionRepository.class)
@ConditionalOnBooleanProperty(name = "kvstore.session.enabled", matchIfMissing = true)
@EnableSpringHttpSession
public final class KvSessionAutoConfiguration {
  static final String BOOT_3 =
      "org.springframework.boot.autoconfigure.session.SessionAutoConfiguration";
  static final String BOOT_4 =
      "org.springframework.boot.session.autoconfigure.SessionAutoConfiguration";

  KvSessionAutoConfiguration() {}

  @Bean
  KvSessionRepository sessionRepository(
      KvClient client,
      KvProperties properties,
      ApplicationContext context,
      ObjectProvider<SessionIdGenerator> ids,
      ObjectProvider<SessionRepositoryCustomizer<KvSessionRepository>> customizers) {
    ClassLoader loader = context.getClassLoader();
    Assert.state(
        ClassUtils.isPresent(BOOT_3, loader) || ClassUtils.isPresent(BOOT_4, loader),
        "Spring Boot 4 does not configure the session cookie and filter with spring-session-core"
            + " alone; add org.springframework.boot:spring-boot-session, or set"
            + " kvstore.session.enabled=false");
    var repository =
        new KvSessionRepository(
            client,
            properties.session().keyPrefix(),
            TrustedClasses.packages(context, properties),
            loader);
    // Boot 3 and 4 bind these properties to different classes.
    Stream.of("spring.session.timeout", "server.servlet.session.timeout")
        .map(context.getEnvironment()::getProperty)
        .filter(StringUtils::hasText)
        .findFirst()
        .map(timeout -> DurationStyle.detectAndParse(timeout, ChronoUnit.SECONDS))
        .ifPresent(repository::setDefaultMaxInactiveInterval);
    ids.ifAvailable(repository::setSessionIdGenerator);
    customizers.orderedStream().forEach(customizer -> customizer.customize(repository));
    return repository;
  }
}
