package bookshop;

import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.cache.concurrent.ConcurrentMapCacheManager;
import org.springframework.cache.transaction.TransactionAwareCacheManagerProxy;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Profile;
import org.springframework.security.config.Customizer;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.session.SessionRegistry;
import org.springframework.security.core.session.SessionRegistryImpl;
import org.springframework.security.core.userdetails.User;
import org.springframework.security.core.userdetails.UserDetailsService;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.security.web.session.HttpSessionEventPublisher;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.security.SpringSessionBackedSessionRegistry;

/** Uses kvstore or, in the profile "reference", Tomcat's sessions and the simple cache. */
@SpringBootApplication
@EnableCaching
class Bookshop {
  @Bean
  SecurityFilterChain security(HttpSecurity http, SessionRegistry registry) throws Exception {
    return http.authorizeHttpRequests(requests ->
            requests.requestMatchers("/account/**").authenticated().anyRequest().permitAll())
        .formLogin(Customizer.withDefaults())
        .sessionManagement(sessions ->
            sessions
                .maximumSessions(2)
                .maxSessionsPreventsLogin(true)
                .expiredUrl("/expired")
                .sessionRegistry(registry))
        .build();
  }

  @Bean
  UserDetailsService users(Catalog catalog) {
    return name ->
        User.withUsername(name)
            .password("{noop}secret")
            .accountLocked(catalog.account(name).locked)
            .roles("USER")
            .build();
  }

  @Bean
  @Profile("!reference")
  SessionRegistry sharedRegistry(FindByIndexNameSessionRepository<?> sessions) {
    return new SpringSessionBackedSessionRegistry<>(sessions);
  }

  @Bean
  @Profile("reference")
  SessionRegistryImpl localRegistry() {
    return new SessionRegistryImpl();
  }

  @Bean
  @Profile("reference")
  HttpSessionEventPublisher sessionEvents() {
    return new HttpSessionEventPublisher();
  }

  @Bean
  @Profile("reference")
  CacheManager simpleCache() {
    return new TransactionAwareCacheManagerProxy(new ConcurrentMapCacheManager());
  }
}
