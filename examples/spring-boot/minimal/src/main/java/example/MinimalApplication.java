package example;

import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.WatchOptions;
import java.time.LocalDate;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.Bean;
import org.springframework.stereotype.Service;

/** Stores, watches and caches a record, and then exits. */
@SpringBootApplication
@EnableCaching
public class MinimalApplication {
  record User(String name, LocalDate born) {}

  @Service
  static class Users {
    private final KvClient kv;

    Users(KvClient kv) {
      this.kv = kv;
    }

    @Cacheable("users")
    public User find(long id) {
      User user = kv.get("user/" + id, User.class).orElse(null);
      System.out.println("loaded " + user);
      return user;
    }
  }

  @Bean
  ApplicationRunner demo(KvClient kv, Users users) {
    return arguments -> {
      try (var watch = kv.watch(WatchOptions.prefix("user/"))) {
        kv.put("user/1", new User("Ada", LocalDate.of(1815, 12, 10)));
        System.out.println("watched " + watch.take().value(User.class).orElseThrow());
      }
      System.out.println("found " + users.find(1));
      System.out.println("found " + users.find(1)); // Comes from the cache.
    };
  }

  public static void main(String[] args) {
    SpringApplication.run(MinimalApplication.class, args).close();
  }
}
