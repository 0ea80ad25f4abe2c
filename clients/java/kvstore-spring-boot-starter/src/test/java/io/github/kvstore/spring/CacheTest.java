package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.awaitility.Awaitility.await;

import io.github.kvstore.client.KvClient;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.io.IOException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.cache.Cache;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.Cacheable;

/** Needs a node, for example from scripts/with-node. */
@EnabledIfEnvironmentVariable(named = "KVSTORE_HTTP", matches = ".+")
class CacheTest {
  record User(long id) {}

  static class Users {
    @Cacheable(cacheNames = "users", key = "#p0")
    public List<User> find(long id, AtomicInteger calls) {
      calls.incrementAndGet();
      return id == 0 ? null : List.of(new User(id));
    }

    @Cacheable(cacheNames = "users", key = "#p0")
    public CompletableFuture<User> findAsync(long id, AtomicInteger calls) {
      calls.incrementAndGet();
      return CompletableFuture.completedFuture(new User(id));
    }

    @Cacheable(cacheNames = "users", key = "#p0", sync = true)
    public User findOnce(long id, Callable<User> loader) throws Exception {
      return loader.call();
    }
  }

  private final String prefix = "test/" + UUID.randomUUID() + "/";
  private final AtomicInteger calls = new AtomicInteger();
  private final MeterRegistry meters = new SimpleMeterRegistry();
  private KvClient client;
  private CacheManager caches;
  private Users users;

  private void run(ThrowingCallable test) {
    new ApplicationContextRunner()
        .withConfiguration(AutoConfigurationTest.ALL)
        .withUserConfiguration(AutoConfigurationTest.Caching.class, Users.class)
        .withPropertyValues(
            "kvstore.timeout=30s",
            "kvstore.cache.key-prefix=" + prefix,
            "kvstore.cache.caches.topUsers.ttl=2h",
            "kvstore.cache.caches.forever.ttl=0")
        .run(
            context -> {
              client = context.getBean(KvClient.class);
              caches = context.getBean(CacheManager.class);
              users = context.getBean(Users.class);
              context.getBeanProvider(MeterBinder.class).forEach(binder -> binder.bindTo(meters));
              test.call();
            });
  }

  private double lookups(String result) {
    return meters.counter("kvstore.cache.gets", "cache", "users", "result", result).count();
  }

  @Test
  void cachesListsNullsAndFutures() {
    run(
        () -> {
          for (int i = 0; i < 2; i++) {
            assertThat(users.find(0, calls)).isNull();
            assertThat(users.find(1, calls)).containsExactly(new User(1));
            assertThat(users.findAsync(2, calls).get()).isEqualTo(new User(2));
          }
          assertThat(calls).hasValue(3);
          assertThat(lookups("hit")).isEqualTo(3);
          assertThat(
                  meters
                      .get("kvstore.client.calls")
                      .tags("operation", "Put", "outcome", "OK")
                      .timer()
                      .count())
              .isEqualTo(3);
        });
  }

  @Test
  void appliesDefaultAndPerCacheTtl() {
    run(
        () -> {
          List.of("users", "topUsers", "forever")
              .forEach(name -> caches.getCache(name).put("k", 1));
          assertThat(ttl("users").orElseThrow().toMinutes()).isBetween(8L, 10L);
          assertThat(ttl("topUsers").orElseThrow().toMinutes()).isBetween(118L, 120L);
          assertThat(ttl("forever")).isEmpty();
        });
  }

  private Optional<Duration> ttl(String cache) {
    return client.get(prefix + cache + "/k").orElseThrow().ttl();
  }

  @Test
  void clearingAffectsOnlyOneCache() {
    run(
        () -> {
          List.of("a", "ab", "a/b").forEach(name -> caches.getCache(name).put("k", name));
          caches.getCache("a").clear();
          assertThat(caches.getCache("a").get("k")).isNull();
          assertThat(caches.getCache("a/b").get("k", String.class)).isEqualTo("a/b");
          assertThat(caches.getCache("ab").evictIfPresent("k")).isTrue();
          assertThat(caches.getCache("ab").get("k")).isNull();
        });
  }

  @Test
  void unreadableEntriesCountAsAbsent() {
    run(
        () -> {
          client.putText(prefix + "users/k", "[\"renamed.User\",{}]");
          Cache cache = caches.getCache("users");
          assertThat(cache.get("k")).isNull();
          assertThat(lookups("unreadable")).isEqualTo(1);
          assertThat(cache.putIfAbsent("k", 1)).isNull();
          assertThat(cache.putIfAbsent("k", 2).get()).isEqualTo(1);
        });
  }

  @Test
  void concurrentMissesShareOneLoad() {
    run(
        () -> {
          Callable<User> call =
              () ->
                  users.findOnce(
                      1,
                      () -> {
                        await().atMost(Duration.ofSeconds(60)).until(() -> lookups("miss") == 8);
                        return new User(calls.incrementAndGet());
                      });
          var threads = Executors.newFixedThreadPool(8);
          try {
            for (var result : threads.invokeAll(Collections.nCopies(8, call))) {
              assertThat(result.get()).isEqualTo(new User(1));
            }
          } finally {
            threads.shutdownNow();
          }
        });
  }

  @Test
  void concurrentAsynchronousMissesShareOneLoad() {
    run(
        () -> {
          var gate = new CompletableFuture<Void>();
          var results =
              Stream.generate(
                      () ->
                          caches
                              .getCache("users")
                              .retrieve("k", () -> gate.thenApply(open -> calls.incrementAndGet())))
                  .limit(8)
                  .toList();
          await().atMost(Duration.ofSeconds(60)).until(() -> lookups("miss") == 8);
          gate.complete(null);
          assertThat(results).allMatch(result -> result.join() == 1);
        });
  }

  @Test
  void failedAndRecursiveLoadsAreNotCached() {
    run(
        () -> {
          assertThatThrownBy(
                  () ->
                      users.findOnce(
                          1,
                          () -> {
                            throw new IOException();
                          }))
              .isInstanceOf(IOException.class);
          assertThatThrownBy(() -> users.findOnce(1, () -> users.findOnce(1, () -> null)))
              .hasMessageContaining("its own key");
          assertThat(users.findOnce(1, () -> new User(1))).isEqualTo(new User(1));
        });
  }
}
