package io.github.kvstore.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvLock;
import io.github.kvstore.client.LockOptions;
import io.github.kvstore.client.Txn;
import java.time.Duration;
import java.util.Scanner;

/**
 * The program that tests/system/clients/cluster.py drives. For each input line "PREFIX COUNT", it
 * puts and gets that many keys, and prints "done". It holds a lock throughout, which must survive
 * the killed node.
 */
final class ClusterWorker {
  /** Long enough for an election. */
  private static final Duration TIMEOUT = Duration.ofSeconds(20);

  private static final Duration LOCK_TTL = Duration.ofSeconds(15);

  private ClusterWorker() {}

  public static void main(String[] args) {
    try (KvClient client = KvClient.builder().timeout(TIMEOUT).build();
        KvLock lock = client.lock("lock/java", LockOptions.defaults().withTtl(LOCK_TTL));
        Scanner input = new Scanner(System.in, UTF_8)) {
      while (input.hasNext()) {
        String prefix = input.next();
        int count = input.nextInt();
        for (int number = 0; number < count; number++) {
          String key = prefix + "/" + number;
          client.put(key, number);
          assertThat(client.get(key, Integer.class)).as(key).contains(number);
        }
        System.out.println("done");
      }
      assertThat(lock.lease().isLost()).as("lease lost").isFalse();
      assertThat(client.txn(Txn.create().when(lock.guard())).succeeded()).as("lock held").isTrue();
    }
  }
}
