package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonAlias;
import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonProperty;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** What an application stores is what it reads back. KVSTORE_TEST_SEED repeats a random run. */
@Timeout(120)
@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class RoundTripTest {
  public static class Identity {
    @JsonProperty("user_id")
    @JsonAlias("id")
    public long userId;

    public UUID token = UUID.randomUUID();
  }

  public static class Member extends Identity {
    public BigDecimal balance;
    public double ratio;
    public Optional<Instant> joined = Optional.empty();
    public Set<BigInteger> groups = Set.of();
    public byte[] photo;
    public Identity parent;
    public Object extra;
    @JsonIgnore public boolean secret;

    @JsonInclude(JsonInclude.Include.NON_NULL)
    public Integer percent = 100;
  }

  record Flag(boolean on, int percent) {}

  record Partial(@JsonProperty("/on") boolean on) {}

  private final KvClient client;
  private final String key = "java-" + UUID.randomUUID() + "/";

  RoundTripTest(KvTestServer server) {
    client = server.clientBuilder().timeout(Duration.ofSeconds(30)).build();
  }

  @AfterEach
  void close() {
    client.close();
  }

  @Test
  void randomValuesReadBackEqualOrAreRejected() {
    String given = System.getenv("KVSTORE_TEST_SEED");
    long seed = given == null ? new Random().nextLong() : Long.parseLong(given);
    System.out.println("KVSTORE_TEST_SEED=" + seed);

    var random = new Random(seed);
    for (int round = 0; round < 200; round++) {
      Member member = randomMember(random);
      if (makeLossy(member, random.nextInt(12))) {
        assertThatThrownBy(() -> client.put(key, Strict.of(member)))
            .isInstanceOf(InvalidArgumentException.class)
            .hasMessageContaining("would read back changed");
        continue;
      }

      client.put(key, Strict.of(member));
      assertThat(client.get(key).orElseThrow().strictValue(Member.class))
          .usingRecursiveComparison()
          .isEqualTo(member);
    }
  }

  private static Member randomMember(Random random) {
    var member = new Member();
    member.userId = random.nextLong();
    member.ratio = Math.scalb(random.nextDouble(), random.nextInt(400) - 200);
    member.percent = random.nextInt(101);
    if (random.nextBoolean()) {
      member.balance = new BigDecimal(new BigInteger(100, random), random.nextInt(6));
      member.joined = Optional.of(Instant.ofEpochSecond(random.nextInt(), random.nextInt(1_000)));
      member.photo = new byte[] {0, (byte) random.nextInt()};
    }
    if (random.nextBoolean()) {
      member.groups = Set.of(new BigInteger(90, random), BigInteger.valueOf(-1));
      member.parent = new Identity();
      member.extra = Map.of("ids", List.of(248480010225057793L, "a"));
    }
    return member;
  }

  /** Adds content that JSON cannot restore, if {@code choice} selects any. */
  private static boolean makeLossy(Member member, int choice) {
    switch (choice) {
      case 0 -> member.secret = true;
      case 1 -> member.parent = new Member();
      case 2 -> member.percent = null;
      case 3 -> member.extra = new BigDecimal("0.1234567890123456789");
      default -> {
        return false;
      }
    }
    return true;
  }

  @Test
  void onlyStrictReadsRejectWhatTheTypeWouldChange() {
    record Case(String text, Class<?> type, String problem) {}

    for (Case each :
        List.of(
            new Case("{\"on\":true,\"isAdmin\":false}", Flag.class, "/isAdmin"),
            new Case("{\"on\":\"false\"}", Flag.class, "/on"),
            new Case("{\"percent\":1.5}", Flag.class, "/percent"),
            new Case("248480010225057793", Double.class, "would change"),
            new Case("{\"user_id\":1}", Identity.class, "differs on each read"))) {
      client.put(key, new JsonText(each.text()));
      Entry entry = client.get(key).orElseThrow();

      assertThat((Object) entry.value(each.type())).isNotNull();
      assertThatThrownBy(() -> entry.strictValue(each.type()))
          .isInstanceOf(DecodingException.class)
          .hasMessageContaining(each.problem());
    }
  }

  @Test
  void projectionNeedsAPartialType() {
    client.put(key, new Flag(true, 5));
    Entry entry =
        client
            .range(KeyRange.prefix(key), RangeOptions.defaults().withFields("/on"))
            .toList()
            .get(0);

    assertThat(entry.value(Partial.class).on()).isTrue();
    for (Class<?> type : List.of(Flag.class, Identity.class)) {
      assertThatThrownBy(() -> entry.value(type)).hasMessageContaining("projection");
    }
  }

  @Test
  void cacheKeepsTheLastValidValueAndRecovers() throws Exception {
    var on = new Flag(true, 5);
    client.batchPut(Map.of(key + "a", on, key + "b", on, key + "c", "broken"));

    var events = new LinkedBlockingQueue<String>();
    var options =
        CacheOptions.defaults()
            .withValidation(
                Flag.class, error -> events.add("invalid " + error.metadata().get("key")))
            .withOnChange((name, previous, current) -> events.add("changed " + name));
    try (var cache = client.cache(key, Flag.class, options)) {
      assertThat(events.take()).isEqualTo("invalid " + key + "c");
      client.put(key + "a", Map.of("on", "false"));
      assertThat(events.take()).isEqualTo("invalid " + key + "a");
      assertThat(cache.snapshot()).isEqualTo(Map.of(key + "a", on, key + "b", on));

      client.put(key + "a", new Flag(false, 5));
      assertThat(events.take()).isEqualTo("changed " + key + "a");
      assertThat(cache.get(key + "a")).contains(new Flag(false, 5));
    }
  }
}
