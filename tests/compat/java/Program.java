// An application written for release 0.3.0. Never edit it: if it fails, fix the client or the starter.

import io.github.kvstore.client.*;
import io.github.kvstore.spring.KvAutoConfiguration;
import io.github.kvstore.spring.KvCacheAutoConfiguration;
import io.github.kvstore.spring.KvCacheManager;
import io.github.kvstore.spring.KvClientCustomizer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.Bean;

public class Program {
  public record User(String name, int age) {}

  @ImportAutoConfiguration({KvAutoConfiguration.class, KvCacheAutoConfiguration.class})
  @EnableCaching
  static class Application {
    @Bean
    KvClientCustomizer timeout() {
      return builder -> builder.timeout(Duration.ofMinutes(1));
    }
  }

  public static void main(String[] args) throws Exception {
    try (KvClient client = KvClient.builder().timeout(Duration.ofMinutes(1)).build()) {
      documents(client);
      transactions(client);
      streams(client);
    }
    spring();
  }

  static void documents(KvClient client) {
    long version = client.put("user/1", new User("Ada", 36), PutOptions.ifAbsent());
    client.mergePatch("user/1", Map.of("age", 37));
    expect(new User("Ada", 37), client.get("user/1", User.class).orElseThrow());
    expect("Ada", client.get("user/1", String.class, GetOptions.pointer("/name")).orElseThrow());

    try {
      client.put("user/1", 0, PutOptions.ifVersion(version).withTtl(Duration.ofHours(1)));
      throw new AssertionError("an outdated version was accepted");
    } catch (VersionMismatchException expected) {
      // The patch changed the version.
    }

    client.async().put("user/2", new User("Tim", 9)).join();
    KeyRange users = KeyRange.prefix("user/");
    RangeOptions adults = RangeOptions.filter(FieldTest.greaterOrEqual("/age", 18)).withLimit(10);
    expect(List.of("user/1"), client.range(users, adults).map(Entry::key).toList());
    expect(2L, client.count(users));
  }

  static void transactions(KvClient client) throws Exception {
    client.batchPut(Map.of("a", 10, "b", 0));
    client.transact(
        tx -> {
          tx.put("b", tx.get("a", Integer.class).orElseThrow());
          return true;
        });

    try (KvLock lock = client.lock("lock", LockOptions.defaults())) {
      expect(true, client.txn(Txn.create().when(lock.guard()).then(Op.add("b", 1))).succeeded());
    }
    expect("11", client.batchGet(List.of("b")).get(0).text());
  }

  static void streams(KvClient client) throws Exception {
    try (Watch<Change> watch = client.watch(WatchOptions.prefix("job/"));
        KvSession session = client.session()) {
      session.put("job/1", "queued").join();
      expect("job/1", watch.take().key());
    }

    try (PrefixCache<String> cache = client.cache("job/", String.class)) {
      expect(Map.of("job/1", "queued"), cache.snapshot());
    }
  }

  static void spring() {
    var application =
        new SpringApplicationBuilder(Application.class)
            .web(WebApplicationType.NONE)
            .properties("spring.main.banner-mode=off", "logging.level.root=warn");

    try (var context = application.run()) {
      expect(11, context.getBean(KvClient.class).get("b", Integer.class).orElseThrow());

      var cache = context.getBean(KvCacheManager.class).getCache("names");
      cache.put(1, "Ada");
      expect("Ada", cache.get(1, String.class));
    }
  }

  static void expect(Object expected, Object actual) {
    if (!expected.equals(actual)) {
      throw new AssertionError("expected " + expected + ", got " + actual);
    }
  }
}
