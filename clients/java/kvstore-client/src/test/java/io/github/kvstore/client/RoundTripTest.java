package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonAlias;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Duration;
import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.ZonedDateTime;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** What an application stores is what it reads back. KVSTORE_TEST_SEED repeats a random run. */
@Timeout(120)
@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class RoundTripTest {
  private static final ObjectMapper EXACT =
      new ObjectMapper().enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS);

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
    boolean secret;

    @JsonInclude(JsonInclude.Include.NON_NULL)
    public Integer percent = 100;
  }

  /** Knows only some members of {@link #randomDocument}. */
  public static class View {
    public int count;
    public double ratio;
    public View child;
    public List<View> items;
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

  private static Random seededRandom() {
    String given = System.getenv("KVSTORE_TEST_SEED");
    long seed = given == null ? new Random().nextLong() : Long.parseLong(given);
    System.out.println("KVSTORE_TEST_SEED=" + seed);
    return new Random(seed);
  }

  @Test
  void randomValuesReadBackEqualOrAreRejected() {
    Random random = seededRandom();
    for (int round = 0; round < 200; round++) {
      Member member = randomMember(random);
      if (makeLossy(member, random.nextInt(12))) {
        assertThatThrownBy(() -> client.put(key, member))
            .isInstanceOf(InvalidArgumentException.class)
            .hasMessageContaining("would read back with another");
        continue;
      }

      client.put(key, member);
      assertThat(client.get(key, Member.class).orElseThrow())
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
      member.extra =
          Map.of("ids", List.of(248480010225057793L, "a", new BigDecimal("0.1234567890123456789")));
    }
    return member;
  }

  /** Adds content that JSON cannot restore, if {@code choice} selects any. */
  private static boolean makeLossy(Member member, int choice) {
    switch (choice) {
      case 0 -> member.secret = true;
      case 1 -> member.parent = new Member();
      case 2 -> member.percent = null;
      default -> {
        return false;
      }
    }
    return true;
  }

  @Test
  void randomUpdatesKeepEveryOtherMemberOrFail() throws Exception {
    Random random = seededRandom();
    int succeeded = 0;
    for (int round = 0; round < 200; round++) {
      ObjectNode document = randomDocument(random, 3);
      client.putText(key, document.toString());

      boolean changesElement = random.nextInt(5) == 0 && !document.get("items").isEmpty();
      boolean changesChild = !changesElement && random.nextBoolean();
      Consumer<View> change =
          view ->
              (changesElement ? view.items.getFirst() : changesChild ? view.child : view).count++;
      try {
        update(change, random.nextBoolean());
        var changed =
            document.withObject(changesElement ? "/items/0" : changesChild ? "/child" : "");
        changed.put("count", changed.get("count").asInt() + 1);
        succeeded++;
      } catch (InvalidArgumentException e) {
        assertThat(changesElement).as(e.getMessage()).isTrue();
      }
      assertThat(EXACT.readTree(client.get(key).orElseThrow().text()))
          .isEqualTo(EXACT.readTree(document.toString()));
    }
    assertThat(succeeded).isGreaterThan(120);
  }

  private void update(Consumer<View> change, boolean inTransaction) {
    if (inTransaction) {
      client.transactWithoutResult(tx -> {
        View view = tx.get(key, View.class).orElseThrow();
        change.accept(view);
        tx.put(key, view);
      });
    } else {
      Optional<Entry> entry = client.get(key);
      View view = entry.orElseThrow().value(View.class);
      change.accept(view);
      client.put(key, view, PutOptions.ifUnchanged(entry));
    }
  }

  private static ObjectNode randomDocument(Random random, int depth) {
    ObjectNode document = EXACT.createObjectNode().put("count", random.nextInt(3));
    document.put(
        "ratio",
        new BigDecimal(
            new BigInteger(random.nextBoolean() ? 90 : 9, random)
                .multiply(BigInteger.TEN)
                .add(BigInteger.ONE),
            20));
    if (random.nextBoolean()) {
      document.put("größe/" + random.nextInt(3), new BigInteger(90, random));
      document.putArray("名前").addObject().put("a\"", "\\").putNull("count");
    }

    document.set("child", depth == 0 ? null : randomDocument(random, depth - 1));
    var items = document.putArray("items");
    for (int left = depth == 0 ? 0 : random.nextInt(3); left > 0; left--) {
      items.add(randomDocument(random, depth - 1));
    }
    return document;
  }

  @Test
  void entriesOfRangesCachesAndSessionsAreUpdated() throws Exception {
    client.putText(key, "{\"on\":true,\"email\":\"a\",\"percent\":0}");
    try (var cache = client.cache(key, Flag.class);
        var session = client.session()) {
      var cached = Optional.of(cache.entries().getFirst());
      session.put(key, new Flag(true, 1), PutOptions.ifUnchanged(cached)).get();
    }

    Optional<Entry> listed = client.range(KeyRange.prefix(key)).findFirst();
    int percent = listed.orElseThrow().value(Flag.class).percent();
    client.put(key, new Flag(false, percent), PutOptions.ifUnchanged(listed));
    assertThat(client.get(key).map(Entry::text))
        .contains("{\"on\":false,\"email\":\"a\",\"percent\":1}");
  }

  @Test
  void filtersCompareTimesAsInstants() {
    client.batchPut(
        Map.of(
            key + "a", Map.of("at", OffsetDateTime.parse("2026-03-01T10:00+02:00")),
            key + "b", Map.of("at", Instant.parse("2026-03-01T08:00:00.5Z")),
            key + "c",
                Map.of("at", ZonedDateTime.parse("2026-03-01T04:00-05:00[America/New_York]"))));
    Instant eight = Instant.parse("2026-03-01T08:00:00Z");

    assertThat(
            client.range(
                KeyRange.prefix(key), RangeOptions.filter(FieldTest.greater("/at", eight))))
        .extracting(Entry::key)
        .containsExactly(key + "b", key + "c");
    assertThat(
            client.range(KeyRange.prefix(key), RangeOptions.filter(FieldTest.equal("/at", eight))))
        .extracting(Entry::key)
        .containsExactly(key + "a");
  }

  @Test
  void typedCacheIgnoresAValueThatDoesNotFit() throws Exception {
    client.batchPut(Map.of(key + "a", 1, key + "b", 19.99));
    var invalid = new LinkedBlockingQueue<DecodingException>();
    try (var silent = client.cache(key, Integer.class);
        var reporting =
            client.cache(key, Integer.class, CacheOptions.defaults().withOnInvalid(invalid::add))) {
      assertThat(invalid.take().metadata()).containsEntry("key", key + "b");
      client.batchPut(Map.of(key + "a", "broken", key + "c", 3));

      for (var cache : List.of(silent, reporting)) {
        ScriptedCluster.waitUntil(() -> cache.get(key + "c").isPresent());
        assertThat(cache.snapshot()).isEqualTo(Map.of(key + "a", 1, key + "c", 3));
      }
    }
  }

  @Test
  void onlyStrictReadsRejectWhatTheTypeWouldChange() {
    record Case(String text, Class<?> type, String problem) {}

    for (Case each :
        List.of(
            new Case("{\"on\":true,\"isAdmin\":false}", Flag.class, "/isAdmin"),
            new Case("{\"on\":\"false\"}", Flag.class, "/on"),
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
