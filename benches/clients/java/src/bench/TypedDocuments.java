package bench;

import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import io.github.kvstore.client.Entry;
import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.PutOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.api.sync.RedisCommands;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.UUID;
import java.util.stream.Stream;

/**
 * Compares the CPU time of typed calls with that of Jackson and Lettuce, which is Spring's default
 * Redis client. Arguments: KVSTORE_ADDRESS REDIS_ADDRESS ROUNDS.
 */
final class TypedDocuments {
  private static final ObjectMapper JACKSON =
      JsonMapper.builder()
          .addModule(new JavaTimeModule())
          .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
          .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
          .build();
  private static final int LINES_IN_30_KB = 207;
  private static final int PAGES = 20;
  private static final int PAGE_SIZE = 1_000;
  private static final Duration TRANSPORT_WARM_UP = Duration.ofSeconds(3);
  private static final Duration WARM_UP = Duration.ofMillis(1_200);
  private static final Duration ROUND = Duration.ofMillis(400);

  record Line(UUID id, Instant added, String product, int quantity, double price) {}

  record Order(UUID id, Instant created, String customer, List<Line> lines) {
    Order withCustomer(String changed) {
      return new Order(id, created, changed, lines);
    }
  }

  private interface Action {
    void run() throws IOException;
  }

  private record Work(String name, Action ours, Action baseline) {}

  private final Random random = new Random(1);
  private final KvClient client;
  private final RedisCommands<String, String> redis;

  private TypedDocuments(KvClient client, RedisCommands<String, String> redis) {
    this.client = client;
    this.redis = redis;
  }

  public static void main(String[] arguments) throws IOException {
    try (KvClient client =
            KvClient.builder().endpoints(arguments[0]).timeout(Duration.ofSeconds(30)).build();
        RedisClient redis = RedisClient.create("redis://" + arguments[1])) {
      new TypedDocuments(client, redis.connect().sync()).run(Integer.parseInt(arguments[2]));
    }
  }

  private void run(int rounds) throws IOException {
    Order small = order(LINES_IN_30_KB);
    Order large = order(10 * LINES_IN_30_KB);
    List<Work> works =
        List.of(
            get("get 30 KB", small),
            put("put 30 KB", small),
            update("update 30 KB", JACKSON.valueToTree(small)),
            update("update 30 KB with unknown members", withUnknownMembers(small)),
            get("get 300 KB", large),
            put("put 300 KB", large),
            range());

    // Small calls reach the JIT's thresholds for the transports much sooner.
    warmUp(get("warm-up get", order(1)), TRANSPORT_WARM_UP);
    warmUp(update("warm-up update", withUnknownMembers(order(1))), TRANSPORT_WARM_UP);
    for (Work work : works) {
      warmUp(work, WARM_UP);
    }

    for (Work work : works) {
      double[] ours = new double[rounds];
      double[] baseline = new double[rounds];
      for (int round = 0; round < rounds; round++) {
        ours[round] = microsecondsPerCall(work.ours(), ROUND);
        baseline[round] = microsecondsPerCall(work.baseline(), ROUND);
      }
      System.out.printf(
          "Jackson\t%s\t%d\t%d%n",
          work.name(), Math.round(median(ours)), Math.round(median(baseline)));
    }
  }

  private Work get(String name, Order order) throws IOException {
    String key = store(name, order);
    return new Work(
        name,
        () -> check(client.get(key, Order.class).orElseThrow().equals(order)),
        () -> check(JACKSON.readValue(redis.get(key), Order.class).equals(order)));
  }

  private Work put(String name, Order order) throws IOException {
    String key = store(name, order);
    return new Work(
        name,
        () -> check(client.put(key, order) > 0),
        () -> check(redis.set(key, JACKSON.writeValueAsString(order)).equals("OK")));
  }

  private Work update(String name, JsonNode document) throws IOException {
    String key = store(name, document);
    String stored = JACKSON.writeValueAsString(document);
    return new Work(
        name,
        () -> {
          Optional<Entry> entry = client.get(key);
          check(entry.orElseThrow().text().length() == stored.length());
          Order order = entry.orElseThrow().value(Order.class);
          client.put(key, order.withCustomer(customer()), PutOptions.ifUnchanged(entry));
        },
        () -> {
          // Another key takes the result, because the baseline erases the unknown members.
          Order order = JACKSON.readValue(redis.get(key), Order.class);
          String changed = JACKSON.writeValueAsString(order.withCustomer(customer()));
          check(redis.set(key + "/result", changed).equals("OK"));
        });
  }

  private Work range() throws IOException {
    String prefix = "java/range/";
    List<String[]> pages = new ArrayList<>();
    for (int page = 0; page < PAGES; page++) {
      Map<String, String> texts = new HashMap<>();
      for (int index = 0; index < PAGE_SIZE; index++) {
        texts.put(prefix + (page * PAGE_SIZE + index), JACKSON.writeValueAsString(order(1)));
      }
      client.batchPutText(texts);
      redis.mset(texts);
      pages.add(texts.keySet().toArray(String[]::new));
    }

    return new Work(
        "range of 20,000",
        () -> {
          Stream<Order> orders =
              client.range(KeyRange.prefix(prefix)).map(it -> it.value(Order.class));
          check(orders.mapToInt(order -> order.lines().size()).sum() == PAGES * PAGE_SIZE);
        },
        () -> {
          int lines = 0;
          for (String[] keys : pages) {
            for (var found : redis.mget(keys)) {
              lines += JACKSON.readValue(found.getValue(), Order.class).lines().size();
            }
          }
          check(lines == PAGES * PAGE_SIZE);
        });
  }

  private String store(String name, Object document) throws IOException {
    String key = "java/" + name;
    String text = JACKSON.writeValueAsString(document);
    client.putText(key, text);
    redis.set(key, text);
    return key;
  }

  private Order order(int lines) {
    Stream<Line> generated =
        Stream.generate(() ->
            new Line(
                uuid(),
                time(),
                "Grüner Tee 緑茶 " + random.nextInt(1_000),
                random.nextInt(100),
                random.nextInt(100_000) / 100.0));
    return new Order(uuid(), time(), customer(), generated.limit(lines).toList());
  }

  private static JsonNode withUnknownMembers(Order order) {
    ObjectNode document = JACKSON.valueToTree(order);
    document.get("lines").forEach(line -> ((ObjectNode) line).put("origin", "静岡"));
    return document.put("email", "zoe@example.com");
  }

  private String customer() {
    return "Zoë Müller " + random.nextInt(100_000, 1_000_000);
  }

  private UUID uuid() {
    return new UUID(random.nextLong(), random.nextLong());
  }

  private Instant time() {
    return Instant.ofEpochMilli(1_767_225_600_000L + random.nextInt(Integer.MAX_VALUE));
  }

  private static void check(boolean correct) {
    if (!correct) {
      throw new IllegalStateException("a call returned a wrong result");
    }
  }

  private static void warmUp(Work work, Duration duration) throws IOException {
    microsecondsPerCall(work.ours(), duration);
    microsecondsPerCall(work.baseline(), duration.dividedBy(2));
  }

  private static double microsecondsPerCall(Action action, Duration duration) throws IOException {
    Map<Path, Long> before = cpuNanosByThread();
    long end = System.nanoTime() + duration.toNanos();
    int calls = 0;
    do {
      action.run();
      calls++;
    } while (System.nanoTime() - end < 0);

    long nanos =
        cpuNanosByThread().entrySet().stream()
            .mapToLong(thread -> thread.getValue() - before.getOrDefault(thread.getKey(), 0L))
            .sum();
    return nanos / 1e3 / calls;
  }

  /**
   * Includes the garbage collector's threads, but not the JIT compiler's, whose work ends in a
   * long-running process. The JDK's process CPU time has both, and a resolution of only 10 ms.
   */
  private static Map<Path, Long> cpuNanosByThread() throws IOException {
    Map<Path, Long> nanos = new HashMap<>();
    try (Stream<Path> threads = Files.list(Path.of("/proc/self/task"))) {
      for (Path thread : threads.toList()) {
        try {
          if (!Files.readString(thread.resolve("comm")).contains("Compiler")) {
            String times = Files.readString(thread.resolve("schedstat"));
            nanos.put(thread, Long.parseLong(times.substring(0, times.indexOf(' '))));
          }
        } catch (IOException _) {
          // The thread has just ended.
        }
      }
    }
    return nanos;
  }

  private static double median(double[] samples) {
    return Arrays.stream(samples).sorted().toArray()[samples.length / 2];
  }
}
