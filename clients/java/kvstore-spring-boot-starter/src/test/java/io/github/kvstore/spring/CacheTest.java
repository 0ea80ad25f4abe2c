package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.awaitility.Awaitility.await;

import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvTest;
import io.github.kvstore.client.KvTestServer;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.io.IOException;
import java.sql.Timestamp;
import java.time.Duration;
import java.time.Instant;
import java.util.BitSet;
import java.util.Collections;
import java.util.Date;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.cache.Cache;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.interceptor.SimpleKey;
import org.springframework.data.domain.Limit;
import org.springframework.data.domain.PageRequest;
import org.springframework.data.domain.Pageable;
import org.springframework.data.domain.Sort;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
@ExtendWith(OutputCaptureExtension.class)
class CacheTest {
  record User(long id) {}

  static class Users {
    @CachePut(cacheNames = "users", key = "'saved'")
    public CompletableFuture<User> save(CompletableFuture<User> result) {
      return result;
    }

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
  private final KvTestServer server;
  private KvClient client;
  private CacheManager caches;
  private Users users;

  CacheTest(KvTestServer server) {
    this.server = server;
  }

  private void run(ThrowingCallable test) {
    run(new ApplicationContextRunner(), test);
  }

  private void run(ApplicationContextRunner runner, ThrowingCallable test) {
    runner
        .withConfiguration(AutoConfigurationTest.ALL)
        .withUserConfiguration(AutoConfigurationTest.Caching.class, Users.class)
        .withBean("redirect", KvClientCustomizer.class, () -> server::redirect)
        .withPropertyValues(
            "kvstore.timeout=30s",
            "kvstore.cache.key-prefix=" + prefix,
            "kvstore.cache.caches.topUsers.ttl=2h",
            "kvstore.cache.caches.forever.ttl=0")
        .run(context -> {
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
    run(() -> {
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
  void uncacheableValuesRemoveTheOlderEntryAndWarnOnce(CapturedOutput output) {
    run(() -> {
      Cache cache = caches.getCache("users");
      for (Object value : List.of(new ThreadLocal<>(), "x".repeat(2 << 20), "x".repeat(7 << 20))) {
        cache.put("k", "old");
        assertThat(cache.putIfAbsent("k", value).get()).isEqualTo("old");
        cache.put("k", value);
        assertThat(cache.get("k")).isNull();

        assertThat(cache.putIfAbsent("k", value)).isNull();
        assertThat(cache.get("k", () -> value)).isSameAs(value);
        assertThat(cache.retrieve("k", () -> CompletableFuture.completedFuture(value)).get())
            .isSameAs(value);
      }
      assertThat(
              output
                  .getAll()
                  .lines()
                  .filter(line -> line.contains("WARN") && line.contains("Not caching")))
          .hasSize(2)
          .anyMatch(line -> line.contains("ThreadLocal is not serializable"));
    });
  }

  @Test
  void fieldCopiesOfRelease040AreMisses() {
    run(() -> {
      client.putText(
          prefix + "users/copy",
          "{\"value\":[\"" + User.class.getName() + "(id)\",[\"java.lang.Long\",\"1\"]]}");
      client.putText(prefix + "users/text", "{\"value\":\"Ada\"}");

      Cache cache = caches.getCache("users");
      assertThat(cache.get("copy")).isNull();
      assertThat(lookups("miss")).isEqualTo(1);
      assertThat(cache.get("text", String.class)).isEqualTo("Ada");

      // Release 0.4.0 reads only the fields "value" and "bytes".
      assertThat(cache.putIfAbsent("copy", new User(1))).isNull();
      assertThat(client.get(prefix + "users/copy").orElseThrow().text()).startsWith("{\"java\":");
    });
  }

  @Test
  void entriesOfRelease030AreEvictedButNotServed() {
    run(() -> {
      client.putText(
          prefix + "users/(Long(1),a%2cb)",
          "[\"java.time.OffsetDateTime\",\"2026-02-28T15:30:00Z\"]");
      var key = new SimpleKey(1L, "a,b");

      assertThat(caches.getCache("users").get(key)).isNull();
      assertThat(lookups("miss")).isEqualTo(1);
      assertThat(caches.getCache("users").evictIfPresent(key)).isTrue();
    });
  }

  @Test
  @SuppressWarnings("JavaUtilDate")
  void pagingAndDateArgumentsAreDistinctKeys() {
    List<Object> keys =
        List.of(
            Pageable.unpaged(),
            Pageable.unpaged(Sort.by("a")),
            PageRequest.of(0, 2),
            PageRequest.of(1, 2),
            PageRequest.of(0, 2, Sort.by("a")),
            Sort.by("a"),
            Sort.by("a").descending(),
            Sort.by(Sort.Order.asc("a").ignoreCase()),
            Sort.by(Sort.Order.asc("a").nullsLast()),
            Limit.of(1),
            Limit.unlimited(),
            new Date(0),
            new Date(1),
            new java.sql.Date(0),
            new Timestamp(0),
            Timestamp.from(Instant.EPOCH.plusNanos(1)));

    run(() -> {
      Cache cache = caches.getCache("users");
      keys.forEach(key -> assertThat(cache.putIfAbsent(key, key)).isNull());
      keys.forEach(key -> assertThat(cache.get(key).get()).hasSameClassAs(key));
    });
  }

  @Test
  void beansReplaceTheSerializerAndKeyConverter() {
    var runner =
        new ApplicationContextRunner()
            .withBean(KvCacheSerializer.class, CacheValuesTest.JavaSerializer::new)
            .withBean(
                KvCacheKeyConverter.class,
                () ->
                    KvCacheKeyConverter.standard(
                        part -> part instanceof User user ? user.id() : part));

    run(
        runner,
        () -> {
          Cache cache = caches.getCache("users");
          cache.put(new SimpleKey(new User(1), "a"), new BitSet());
          cache.put("none", null);

          assertThat(cache.get(new SimpleKey(1L, "a")).get()).isEqualTo(new BitSet());
          assertThat(cache.get("none").get()).isNull();
        });
  }

  @Test
  void transactionAwareEvictionWaitsForTheCommit() {
    run(
        new ApplicationContextRunner().withPropertyValues("kvstore.cache.transaction-aware=true"),
        () -> {
          Cache cache = caches.getCache("users");
          cache.put("k", "old");

          TransactionSynchronizationManager.initSynchronization();
          try {
            cache.evict("k");
            assertThat(cache.get("k")).isNotNull();
            TransactionSynchronizationUtils.triggerAfterCommit();
            assertThat(cache.get("k")).isNull();
          } finally {
            TransactionSynchronizationManager.clearSynchronization();
          }
        });
  }

  @Test
  void asynchronousLoadsUseTheApplicationClassLoaderWhileTheCommonPoolIsBusy() {
    int parallelism = ForkJoinPool.getCommonPoolParallelism();
    assertThat(new CompletableFuture<>().defaultExecutor()).isSameAs(ForkJoinPool.commonPool());
    var loader = new ClassLoader(getClass().getClassLoader()) {};
    var gate = new Semaphore(0);

    run(
        new ApplicationContextRunner().withClassLoader(loader),
        () -> {
          try {
            for (int i = 0; i < parallelism; i++) {
              ForkJoinPool.commonPool().execute(gate::acquireUninterruptibly);
            }
            await()
                .atMost(Duration.ofSeconds(60))
                .until(() -> gate.getQueueLength() == parallelism);

            var usesLoader =
                caches
                    .getCache("users")
                    .retrieve(
                        "k",
                        () ->
                            CompletableFuture.completedFuture(
                                loader.equals(Thread.currentThread().getContextClassLoader())));
            assertThat(usesLoader.get(30, TimeUnit.SECONDS)).isTrue();
            assertThat(users.findAsync(1, calls).get(30, TimeUnit.SECONDS)).isEqualTo(new User(1));
          } finally {
            gate.release(parallelism);
          }
        });
  }

  @Test
  void theThreadThatCompletesAFutureDoesNotWriteToTheCache() {
    var writer = new CompletableFuture<String>();
    KvCacheKeyConverter keys =
        key -> {
          writer.complete(Thread.currentThread().getName());
          return key.toString();
        };

    run(
        new ApplicationContextRunner().withBean(KvCacheKeyConverter.class, () -> keys),
        () -> {
          var result = new CompletableFuture<User>();
          var saved = users.save(result);
          result.completeAsync(() -> new User(1));

          assertThat(writer.get(60, TimeUnit.SECONDS)).startsWith("kvstore-cache-");
          saved.join();
          assertThat(caches.getCache("users").get("saved").get()).isEqualTo(new User(1));
        });
  }

  @Test
  void appliesDefaultAndPerCacheTtl() {
    run(() -> {
      List.of("users", "topUsers", "forever").forEach(name -> caches.getCache(name).put("k", 1));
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
    run(() -> {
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
    run(() -> {
      client.putText(prefix + "users/k", "{\"java\":\"AAAA\"}");
      Cache cache = caches.getCache("users");
      assertThat(cache.get("k")).isNull();
      assertThat(lookups("unreadable")).isEqualTo(1);
      assertThat(cache.putIfAbsent("k", 1)).isNull();
      assertThat(cache.putIfAbsent("k", 2).get()).isEqualTo(1);
    });
  }

  @Test
  void concurrentMissesShareOneLoad() {
    run(() -> {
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
    run(() -> {
      var gate = new CompletableFuture<Void>();
      var results =
          Stream.generate(() ->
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
    run(() -> {
      assertThatThrownBy(() ->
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
