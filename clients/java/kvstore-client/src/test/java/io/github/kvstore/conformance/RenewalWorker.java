package io.github.kvstore.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvException;
import io.github.kvstore.client.KvLock;
import io.github.kvstore.client.KvSession;
import io.github.kvstore.client.Txn;
import io.github.kvstore.client.WatchOptions;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;

/** The Java worker of tests/system/drills/certificates.py, which describes the commands. */
final class RenewalWorker {
  private static final String KEY = "java/value";
  private static final int PIPELINED_PUTS = 20;

  /** Long enough for the first call's class loading on a busy machine. */
  private static final Duration TIMEOUT = Duration.ofSeconds(20);

  private RenewalWorker() {}

  public static void main(String[] args) throws InterruptedException {
    try (KvClient client = KvClient.builder().timeout(TIMEOUT).build();
        KvSession busy = client.session();
        KvSession idle = client.session();
        var cache = client.cache(KEY, Integer.class);
        var changes = client.watch(WatchOptions.key(KEY).withState());
        Scanner input = new Scanner(System.in, UTF_8)) {
      List<KvLock> locks =
          List.of(client.lock("java/lock"), client.election("java/leader").campaign("java"));
      client.put(KEY, 0);
      changes.take();

      while (input.hasNext()) {
        String command = input.next();
        switch (command) {
          case "check" -> check(client, busy, locks);
          case "idle" -> checkOrder(idle);
          default -> {
            int number = Integer.parseInt(command);
            try {
              client.put(KEY, number);
            } catch (KvException e) {
              System.out.println(e.toString().replace('\n', ' '));
              continue;
            }

            assertThat(changes.take().value(Integer.class)).contains(number);
            while (cache.get(KEY).orElse(0) != number) {
              Thread.sleep(10);
            }
          }
        }
        System.out.println("done");
      }
    }
  }

  private static void check(KvClient client, KvSession session, List<KvLock> locks) {
    checkOrder(session);
    assertThat(client.scan(KeyRange.prefix(KEY))).hasSize(1);
    for (KvLock lock : locks) {
      if (lock.lease().isLost()) {
        throw lock.lease().lost().join();
      }
      assertThat(client.txn(Txn.create().when(lock.guard())).succeeded()).as("lock held").isTrue();
    }
  }

  private static void checkOrder(KvSession session) {
    var puts =
        IntStream.range(0, PIPELINED_PUTS).mapToObj(n -> session.put("java/session", n)).toList();
    assertThat(puts.stream().map(CompletableFuture::join).toList()).isSorted();
  }
}
