package bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.LongStream;

/**
 * A closed-loop load generator, shared by both clients.
 *
 * <p>It stores all keys and prints "ready". For each input line "put|get MILLISECONDS", it runs
 * that workload and prints the number of calls, the elapsed time, and the p50 and p99 latencies,
 * all times in nanoseconds.
 */
abstract class Load {
  private static final int KEYS = 10_000;
  private static final int CALLERS = Integer.getInteger("callers");

  private final String[] keys = new String[KEYS];
  private final String[] values = new String[KEYS];
  private final ExecutorService threads = Executors.newFixedThreadPool(CALLERS);

  abstract void put(String key, String value) throws Exception;

  abstract String get(String key) throws Exception;

  final void serve() throws Exception {
    try (var input = new BufferedReader(new InputStreamReader(System.in, UTF_8))) {
      fill();
      System.out.println("ready");
      for (String line = input.readLine(); line != null; line = input.readLine()) {
        String[] words = line.split(" ", 2);
        measure(words[0].equals("put"), Long.parseLong(words[1]) * 1_000_000);
      }
    } finally {
      threads.shutdownNow();
    }
  }

  private void fill() throws Exception {
    for (int i = 0; i < KEYS; i++) {
      keys[i] = "key/%012d".formatted(i);
      values[i] = "{\"id\":\"%091d\"}".formatted(i);
    }
    // Load the client's classes and connect before the callers compete for the cores.
    put(keys[0], values[0]);
    var next = new AtomicInteger();
    onAllThreads(
        () -> {
          for (int i = next.getAndIncrement(); i < KEYS; i = next.getAndIncrement()) {
            put(keys[i], values[i]);
          }
          return null;
        });
  }

  private void measure(boolean write, long nanos) throws Exception {
    long start = System.nanoTime();
    List<long[]> perThread = onAllThreads(() -> callUntil(write, start + nanos));
    long elapsed = System.nanoTime() - start;
    long[] latencies = perThread.stream().flatMapToLong(Arrays::stream).sorted().toArray();
    int calls = latencies.length;
    System.out.println(
        calls + " " + elapsed + " " + latencies[calls / 2] + " " + latencies[(int) (calls * 0.99)]);
  }

  private long[] callUntil(boolean write, long deadline) throws Exception {
    LongStream.Builder latencies = LongStream.builder();
    for (long start = System.nanoTime(); start - deadline < 0; start = System.nanoTime()) {
      int i = ThreadLocalRandom.current().nextInt(KEYS);
      if (write) {
        put(keys[i], values[i]);
      } else if (!get(keys[i]).equals(values[i])) {
        throw new IllegalStateException("read a wrong value for " + keys[i]);
      }
      latencies.add(System.nanoTime() - start);
    }
    return latencies.build().toArray();
  }

  private <T> List<T> onAllThreads(Callable<T> task) throws Exception {
    List<T> results = new ArrayList<>();
    for (Future<T> result : threads.invokeAll(Collections.nCopies(CALLERS, task))) {
      results.add(result.get());
    }
    return results;
  }
}
