package bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;

/** The closed-loop load generator of the benchmark; see Generator in __main__.py. */
abstract class Load {
  private static final int KEYS = 10_000;

  private final String[] keys = new String[KEYS];
  private final String[] values = new String[KEYS];
  private final ExecutorService threads = Executors.newCachedThreadPool();

  abstract void put(String key, String value) throws Exception;

  abstract String get(String key) throws Exception;

  static String[] endpoints(String[] arguments) {
    return Arrays.stream(arguments).skip(1).map(it -> "http://" + it).toArray(String[]::new);
  }

  final void serve() throws Exception {
    try (var input = new BufferedReader(new InputStreamReader(System.in, UTF_8))) {
      fill();
      System.out.println("ready");
      for (String line = input.readLine(); line != null; line = input.readLine()) {
        String[] words = line.split(" ", 3);
        long start = System.nanoTime();
        long deadline = start + Long.parseLong(words[1]) * 1_000_000;
        boolean write = words[0].equals("put");
        long calls = inParallel(Integer.parseInt(words[2]), () -> callUntil(write, deadline));
        System.out.println(calls + " " + (System.nanoTime() - start) / 1e9);
      }
    } finally {
      threads.shutdownNow();
    }
  }

  private void fill() throws Exception {
    List<String> lines = Files.readAllLines(Path.of(System.getenv("VALUES_FILE")));
    for (int i = 0; i < KEYS; i++) {
      keys[i] = "key/%012d".formatted(i);
      values[i] = lines.get(i);
    }
    // Load the client's classes and connect before the callers compete for the cores.
    put(keys[0], values[0]);
    var next = new AtomicInteger();
    inParallel(
        64,
        () -> {
          for (int i = next.getAndIncrement(); i < KEYS; i = next.getAndIncrement()) {
            put(keys[i], values[i]);
          }
          return 0L;
        });
  }

  private long callUntil(boolean write, long deadline) throws Exception {
    long calls = 0;
    for (; System.nanoTime() - deadline < 0; calls++) {
      int i = ThreadLocalRandom.current().nextInt(KEYS);
      if (write) {
        put(keys[i], values[i]);
      } else if (!get(keys[i]).equals(values[i])) {
        throw new IllegalStateException("read a wrong value for " + keys[i]);
      }
    }
    return calls;
  }

  /** Returns the sum of the callers' results. */
  private long inParallel(int callers, Callable<Long> task) throws Exception {
    long sum = 0;
    for (Future<Long> result : threads.invokeAll(Collections.nCopies(callers, task))) {
      sum += result.get();
    }
    return sum;
  }
}
